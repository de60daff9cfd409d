# The site has come back by itself, with every file. It runs the job again, and Slurm survives its removal.
# shellcheck shell=bash
fails() { if "$@"; then exit 1; fi; }

for unit in forebayd@main forebay-stagerd mnt-forebay.mount; do systemctl is-active "$unit"; done
journalctl --no-pager >journal
grep 'mnt/forebay: target is busy' journal
fails grep -iE 'ordering cycle|cannot flush|systemd\[1\].*((forebay|mnt-).*timed out|forebay.*service: failed with result)' journal
diff -r closed /mnt/forebay/through-the-unit
diff -r closed /mnt/forebay/by-hand
sed "s|^|/mnt/forebay/busy/|" closed-by-the-writer | xargs cat >found
cmp found closed-by-the-writer
forebay fsck scratch
forebay-site doctor
bash -ex bypass-job.sh

# The command that an alert names must find the unit.
systemctl stop 'forebayd@*'
forebay alerts >alerts.txt || :
remedy=$(grep -om 1 "systemctl status [^']*" alerts.txt)
systemctl start forebayd@main
bash -c "$remedy" | grep 'active (running)'

fails apt-get remove forebay-slurm
fails apt-get remove forebay-client
fails apt-get remove forebay-server
bash -ex bypass-job.sh

bash -ex uninstall.sh
fails test -e /usr/lib64/slurm/spank_forebay.so
sbatch --wait --wrap true
