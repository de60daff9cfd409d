# Installs the site as the manual says, runs jobs, and closes files without fsync just before the shutdown.
# shellcheck shell=bash
bash -ex install.sh

mkdir /srv/cold/large
head -c 32M /dev/urandom >/srv/cold/large/data
bash -ex bypass-job.sh

mkdir /mnt/by-hand closed
mount -t forebay storage1/scratch /mnt/by-hand
for size in {0..200} 5000 20000; do head -c "$((size * 1001))" /dev/urandom >"closed/$size"; done
cp -r closed /mnt/forebay/through-the-unit
cp -r closed /mnt/by-hand/by-hand
echo last | tee closed/last /mnt/forebay/through-the-unit/last /mnt/by-hand/by-hand/last

# This writer keeps the mount busy and outlives the shutdown of Slurm, as a job does. It notes each file that it has closed.
mkdir /mnt/forebay/busy
(
    set +x
    cd /mnt/forebay/busy || exit
    for ((number = 0; ; number++)); do
        echo "$number" | dd of="$number" status=none || break
        echo "$number" >>/root/closed-by-the-writer
    done
) &
until [ -s closed-by-the-writer ]; do :; done 2>/dev/null
