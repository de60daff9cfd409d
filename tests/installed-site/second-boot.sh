# The site has come back by itself, with every file. It runs the job again, and Slurm survives its removal.
# shellcheck shell=bash
fails() { if "$@"; then exit 1; fi; }

for unit in forebayd@main forebay-stagerd mnt-forebay.mount; do systemctl is-active "$unit"; done
journalctl --no-pager >journal
grep 'Unmounted mnt-forebay.mount' journal
fails grep -iE 'ordering cycle|forebay.*(timed out|failed with result)' journal
diff -r closed /mnt/forebay/through-the-unit
diff -r closed /mnt/forebay/by-hand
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
bash -ex bypass-job.sh

bash -ex uninstall.sh
fails test -e /usr/lib64/slurm/spank_forebay.so
sbatch --wait --wrap true
