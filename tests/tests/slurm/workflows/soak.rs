//! A thousand jobs of all kinds on Slurm 24.11, during which the active stager's host is destroyed.

use std::time::Duration;

use forebay_tests::{Lab, Site, SlurmRelease};

use super::standby::{destroy_active_stager, with_standby};
use super::{DEADLINE, Workflows};

/// Longest time for half of the jobs.
const HALF: Duration = Duration::from_secs(800);

/// Twenty rounds of 50 jobs. Each job with an output lists the expected result in `expected`.
const SUBMIT: &str = r#"
mkdir -m 1777 out set; echo 0 >set/n
for user in alice bob; do as_user $user forebay workspace create log --size 1G; done
# job SOURCE DESTINATION COMMAND
job() {
    printf '#FOREBAY in %s as=s include=n\n#FOREBAY scratch capacity=1M\n#FOREBAY use workspace=log\n' $U/$1/
    printf '#FOREBAY out work: %s\n%s\necho $(($(<$FOREBAY_IN_S/n) + 1)) >$FOREBAY_WORK/n\n' $U/out/$2/ "${3:-}"
    echo 'touch $FOREBAY_WS_LOG/$SLURM_JOB_ID'
}
for round in {1..20}; do
    user=alice; ((round % 2)) || user=bob
    job set array-$round-%a | submit $user --array=1-40
    printf "array-$round-%s 1\n" {1..40} >>expected
    last=$(job set chain-$round-1 | submit $user)
    for step in {2..7}; do
        # Every other link has no dependency, only its source.
        after=(); ((step % 2)) || after=(--dependency=afterok:$last)
        last=$(job out/chain-$round-$((step - 1)) chain-$round-$step | submit $user "${after[@]}")
    done
    for step in {1..7}; do echo "chain-$round-$step $step"; done >>expected
    echo "test \$(<out/chain-$round-7/n) = 7" | submit $user --dependency=afterok:$last
    for n in 1 2; do
        job set again-$round-$n '((FOREBAY_ATTEMPT)) || { scontrol requeue $SLURM_JOB_ID; sleep 100; }' | submit $user --requeue
        echo "again-$round-$n 1" >>expected
    done
done >/dev/null
"#;

const WAIT: &str = r#"
delivered() { compgen -G 'out/*/_FOREBAY_SUCCESS' | wc -l || true; }
until (($(delivered) >= WANTED)); do
    ! squeue -h -t all -o '%i %T' | grep FAIL >&2 || false
    ((SECONDS < 780)) || { forebay job status | grep -v 'DONE\|CLOSED' | head -40 >&2; fail "$(delivered) are delivered"; }
    sleep 3
done
"#;

const CHECK: &str = r#"
is_idle() { test -z "$(squeue -h)"; }
within 100 is_idle
same "$(squeue -h -r -t all -o %T | sort | uniq -c | xargs)" '1000 COMPLETED'
# A second delivery would have added a manifest and a marker of its own.
while read -r name n; do files=(out/$name/*); same "$name $(<out/$name/n) ${#files[@]}" "$name $n 3"; done <expected
same "$(find $M/workspace/*/log -type f | wc -l)" 980
is_clean() { test -z "$(ls $M/job)" && ! getfattr -m forebay.hold $M/.forebay/datasets/* 2>/dev/null | grep -q hold; }
within 200 is_clean
"#;

#[test]
fn long_a_thousand_jobs_deliver_once_although_the_stagers_host_is_destroyed() {
    let release = SlurmRelease::find("24.11").unwrap();
    let lab = Lab::builder().slurm_release(release).slurm_nodes(2).storage_hosts(3).start().unwrap();
    let mut more = with_standby();
    more.slurm_conf = "MinJobAge=7200\nSlurmctldDebug=info\nSlurmdDebug=info\n".into();
    let mut at = Workflows::start_in(lab, &more);
    let standby = Site::start_stagerd(&at.lab.node("n2")).unwrap();
    standby.wait_log("is active", DEADLINE).unwrap();
    let wait_for = |at: &Workflows, count: u32| {
        at.try_case("soak", &format!("WANTED={count}{WAIT}"), HALF).unwrap_or_else(|error| panic!("{error}"));
        println!("{count} outputs are delivered");
    };
    at.run("soak", SUBMIT);
    wait_for(&at, 490);
    destroy_active_stager(&mut at);
    wait_for(&at, 980);
    at.run("soak", CHECK);
    at.site.assert_none_drained().unwrap();
}
