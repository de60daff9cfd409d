//! Jobs that compete for a small hot tier.

use forebay_tests::SiteSettings;

use super::Workflows;

const QUOTA_IS_NOT_FILLED_BY_OLD_INPUTS: &str = r#"
fb fs quota set demo --user bob --hard-limit 25MiB
for set in 1 2 3 4; do
    noise s$set/f 10M
    j=$(printf '#FOREBAY in %s\n#FOREBAY scratch keep=1s\nhead -c 1M /dev/urandom >$FOREBAY_WORK/r\n' $U/s$set/ | submit bob)
    completes $j
done
fb fs quota unset demo --user bob
"#;

const FINISHED_SCRATCH_GIVES_WAY: &str = r#"
noise data 65M
a=$(printf '#FOREBAY scratch\ncp data $FOREBAY_WORK\n' | submit alice); delivers $a
b=$(printf '#FOREBAY scratch capacity=50MiB keep=1s\nhead -c 40M /dev/urandom >$FOREBAY_WORK/f\n' | submit bob); completes $b
cmp data $M/job/$a/work/data; forebay job discard $a
"#;

const QUEUED_JOBS_DO_NOT_RESERVE_EVERYTHING: &str = r#"
a=$(printf '#FOREBAY scratch capacity=15MiB\nsleep 300\n' | submit alice --array=1-8%1)
within 100 says RUNNING state $a
within 100 says 'free space' comment $a
b=$(printf '#FOREBAY scratch capacity=30MiB\ntrue\n' | submit bob); completes $b; scancel $a
"#;

const RESERVATION_HOLDS_AGAINST_READS_AND_WRITES: &str = r#"
noise part 8M; mkdir set; for n in {1..16}; do cp part set/$n; done; mkdir -m 777 $M/free
b=$(submit bob <<END
#FOREBAY scratch capacity=50MiB
touch $D/began; until [ -e $D/filled ]; do sleep 1; done
dd if=/dev/urandom of=\$FOREBAY_WORK/f bs=1M count=40 conv=fsync
END
)
appears began
a=$(printf '#FOREBAY in %s as=s ready=none\nfor f in $FOREBAY_IN_S/*; do cmp $f part; done\n' $U/set/ | submit alice)
completes $a
refused 'No space' as_user alice dd if=/dev/urandom of=$M/free/f bs=1M count=90 conv=fsync
touch filled; completes $b
"#;

const SLURM_DECIDES_WHO_GETS_SPACE: &str = r#"
scontrol create PartitionName=short Nodes=n2 MaxTime=10; scontrol create PartitionName=urgent Nodes=ALL PriorityTier=2
job() { printf '#FOREBAY scratch capacity=60MiB\n%s\n' "$1" | submit "${@:2}"; }
blocked=$(job true alice -p short -t 60); reaches $blocked READY
low=$(job 'sleep 300' bob -N2 --exclusive --requeue); reaches $low RUNNING; scancel $blocked
test "$(grep -c "release hold on JobId=$blocked " $LOG/ctl-slurmctld-file.log)" -le 2
completes $(job 'head -c 50M /dev/urandom >$FOREBAY_WORK/f' alice -p urgent); scancel $low
"#;

const AN_URGENT_JOB_ON_AN_IDLE_NODE_GETS_ITS_SPACE: &str = r#"
scontrol create PartitionName=urgent Nodes=ALL PriorityTier=2
job() { printf '#FOREBAY scratch capacity=60MiB\n%s\n' "$1" | submit "${@:2}"; }
low=$(job 'sleep 300' bob -w n1 --requeue); reaches $low RUNNING
urgent=$(job 'until [ -e go ]; do sleep 1; done' alice -w n2 -p urgent); shows $low 'free space'
touch go; completes $urgent; hurry $low; reaches $low RUNNING; scancel $low
"#;

#[test]
fn long_space_is_not_promised_twice() {
    with_100_mib(PREEMPTION).run("idle", AN_URGENT_JOB_ON_AN_IDLE_NODE_GETS_ITS_SPACE);
}

pub const PREEMPTION: &str = "PreemptType=preempt/partition_prio\nPreemptMode=REQUEUE\n";

#[test]
fn space_follows_slurms_limits_and_preemption() {
    with_100_mib(PREEMPTION).run("urgent", SLURM_DECIDES_WHO_GETS_SPACE);
}

fn with_100_mib(slurm_conf: &str) -> Workflows {
    let at = Workflows::start(&SiteSettings { slurm_conf: slurm_conf.into(), ..SiteSettings::default() });
    at.run("start", "fb fs update demo --capacity 100MiB; within 60 says 'of 100.00 MiB' forebay dataset list");
    at
}

#[test]
fn idle_inputs_and_finished_scratch_give_way() {
    let at = with_100_mib("");
    at.run("quota", QUOTA_IS_NOT_FILLED_BY_OLD_INPUTS);
    at.run("finished", FINISHED_SCRATCH_GIVES_WAY);
}

#[test]
fn reservations_hold_and_are_shared() {
    let at = with_100_mib("");
    at.run("queued", QUEUED_JOBS_DO_NOT_RESERVE_EVERYTHING);
    at.run("reserved", RESERVATION_HOLDS_AGAINST_READS_AND_WRITES);
}
