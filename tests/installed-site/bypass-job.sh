# Runs a staged job that copies its input with the bypass library, and checks the delivered copy.
# shellcheck shell=bash
cat >copy.sh <<'END'
#!/bin/bash
#FOREBAY in file:///srv/cold/large/ as=large
#FOREBAY scratch
#FOREBAY out work:copy/ file:///srv/cold/copy/%j/
mkdir "$FOREBAY_WORK/copy"
srun dd if="$FOREBAY_IN_LARGE/data" of="$FOREBAY_WORK/copy/data" bs=16M
END
job=$(sbatch --parsable --wait --forebay-bypass copy.sh)
forebay job wait "$job" --for out
cmp /srv/cold/large/data "/srv/cold/copy/$job/data"
forebay --json job report "$job" | jq --exit-status '.paths.channel_bytes >= 32 * 1024 * 1024'
