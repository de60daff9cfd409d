//! Jobs that compete for a small hot tier.

use forebay_tests::SiteSettings;
use nix::sys::signal::Signal;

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
scontrol create PartitionName=graced Nodes=ALL GraceTime=600; scontrol create PartitionName=apart Nodes=n2 PriorityTier=2
saving="srun bash -c 'trap \"sleep 2; touch saved; exit\" TERM; touch began; sleep 300 & wait'"
low=$(job "$saving" bob -p graced -w n1 --requeue); appears began
apart=$(job true alice -p apart); shows $apart 'free space'; scancel $apart
urgent=$(job 'until [ -e go ]; do sleep 1; done' alice -w n2 -p urgent); shows $low 'free space'; test -e saved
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
fn long_idle_inputs_and_finished_scratch_give_way() {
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

const THREE_JOBS_WAIT_FOR_SPACE: &str = r#"
reaches $(printf '#FOREBAY scratch capacity=80MiB\nsleep 300\n' | submit bob) RUNNING
for set in a b c; do
    noise $COLD/org-out/$set/f 28M
    printf '#FOREBAY in s3://org-out/%s/ as=s\ncmp $FOREBAY_IN_S/f %s\n' $set $COLD/org-out/$set/f | submit alice
done
for j in $(tail -n 3 jobs); do shows $j 'free space'; done
"#;

/// The object store is paused, so that all three recalls go on at once, into room for one.
const A_FILE_TAKES_THEIR_SPACE: &str = r#"
has_space() { ! says 'free space' comment $1; }
scancel $(head -n 1 jobs); for j in $(tail -n 3 jobs); do within 60 has_space $j; done
within 60 noise $M/other 55M
# A recall that has met the cancelled job's reservation is tried again after 1 or 2 s.
sleep 4
"#;

#[test]
fn long_jobs_start_in_turn_when_other_files_take_the_space_of_their_inputs() {
    let at = with_100_mib("");
    let store = at.attach_store();
    at.run("taken", THREE_JOBS_WAIT_FOR_SPACE);
    store.signal(Signal::SIGSTOP).unwrap();
    at.run("taken", A_FILE_TAKES_THEIR_SPACE);
    store.signal(Signal::SIGCONT).unwrap();
    for number in 2..=4 {
        at.run("taken", &format!("completes $(sed -n {number}p jobs)"));
    }
}

const INPUTS_REST_ON_WARM_DRIVES: &str = r#"
refused 'needs warm drives' fb fs tier policy set demo --warm-after 2s
fb cluster drive add s1 /run/lab/warm-s1:512MiB --class warm; within 20 says warm-too-few fb alerts
for host in s2 s3; do fb cluster drive add $host /run/lab/warm-$host:512MiB --class Warm; done
within 20 says '^warm +3,' fb status; says 'warm +/run/lab/warm-s2' fb cluster drive list
noise $M/idle/f 3M; sum=$(md5sum <$M/idle/f); fb fs tier policy set demo --warm-after 2s --path /idle --high never
read_set() { printf '#FOREBAY in %s as=s\ncmp $FOREBAY_IN_S/f %s/f\n' $U/$1/ $1 | submit alice; }
noise a/f 40M; noise b/f 40M; completes $(read_set a); first=$(echo $M/.forebay/datasets/*/f); completes $(read_set b)
within 10 says '^warm ' forebay fs tier location $first
# Nothing can be fetched again.
fetched() { forebay --json dataset list | python3 -c 'import json, sys; print(sum(it["fetched_bytes"] for it in json.load(sys.stdin)["datasets"]))'; }
completes $(read_set a); within 10 says '^hot ' forebay fs tier location $first; same $(fetched) $((80 << 20))
within 120 says '^warm ' forebay fs tier location $M/idle; same "$(md5sum <$M/idle/f)" "$sum"
says 'moved 1 files' fb fs tier policy show demo; fb fs tier policy clear demo
fb fs snapshot create demo kept; within 10 says '^warm ' forebay fs tier location $M/.snapshots/kept/idle
fb fs recall demo /idle; within 10 says '^hot ' forebay fs tier location $M/idle
warm=$(fb cluster drive list | awk '/run.lab.warm-/ { print $1 }'); for drive in $warm; do fb cluster drive drain $drive; done
within 180 fb cluster drive remove ${warm%%$'\n'*}
is_empty() { ! says '^REWRITE' fb status; }; within 60 is_empty
for drive in ${warm#*$'\n'}; do fb cluster drive remove $drive; done; same "$(md5sum <$M/idle/f)" "$sum"
"#;

#[test]
fn long_inputs_rest_on_warm_drives_and_are_hot_when_their_job_starts() {
    let site_toml = "[cache]\nhigh = 0.08\nlow = 0.07\n".into();
    Workflows::start(&SiteSettings { site_toml, ..SiteSettings::default() }).run("warm", INPUTS_REST_ON_WARM_DRIVES);
}
