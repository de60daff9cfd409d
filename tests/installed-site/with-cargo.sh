# Sets up the manual's site with the programs from `cargo install`, runs staged jobs, restarts the client, and uninstalls.
# shellcheck shell=bash
bash -ex install.sh

mkdir /srv/cold/large
head -c 32M /dev/urandom >/srv/cold/large/data
forebay local restart | grep 'served by /usr/bin/forebay-client'
bash -ex bypass-job.sh
runuser -u nobody -- forebay --version
for name in forebayd forebay-client forebay-guard forebay-stagerd; do grep -qsx "$name" /proc/[0-9]*/comm; done

bash -ex uninstall.sh
test -z "$(find /usr -name '*forebay*' ! -type d)"
sbatch --wait --wrap true
