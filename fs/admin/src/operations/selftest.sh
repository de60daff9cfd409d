# The job of `forebay selftest`, below its directives. Its argument is the number of copies of the input in each file.
# shellcheck shell=bash
set -euo pipefail
export COPIES=$1 INPUT=$FOREBAY_IN_SAMPLE/data RESULTS=$FOREBAY_WORK/results
mkdir "$RESULTS"
exec &>"$RESULTS/log"

contents() { for _ in $(seq "$COPIES"); do cat "$INPUT"; done; }
timed() {
    local began
    began=$(date +%s%N)
    "$@"
    echo $(($(date +%s%N) - began)) >>"$RESULTS/$SLURMD_NODENAME.times"
}
write_own() { contents | dd of="$FOREBAY_WORK/$SLURM_PROCID" bs=1M iflag=fullblock conv=fsync status=none; }
# The next node's file is in no cache here.
read_next() { dd if="$FOREBAY_WORK/$(((SLURM_PROCID + 1) % SLURM_JOB_NUM_NODES))" iflag=direct bs=4M status=none | cmp - <(contents); }
first_step() {
    cat "$INPUT" >"$RESULTS/$SLURMD_NODENAME.copy"
    timed write_own
}
second_step() {
    timed read_next
    # Only root may ask.
    forebay --json local status >"$RESULTS/$SLURMD_NODENAME.status" 2>/dev/null || true
}
export -f contents timed write_own read_next first_step second_step
srun --ntasks-per-node=1 bash -euo pipefail -c first_step
srun --ntasks-per-node=1 bash -euo pipefail -c second_step
touch "$RESULTS/passed"
