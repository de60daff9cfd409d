//! `gate=bb`: Slurm's burst buffer plugin shows the stage-in and the stage-out.

use forebay_tests::{Lab, SiteSettings, SlurmRelease};

use super::Workflows;

const SLURM_RUNS_BOTH_STAGES: &str = r#"
noise set/f 30M
job() { printf '#FOREBAY opt gate=bb\n#FOREBAY in %s as=s\n#FOREBAY scratch\n#FOREBAY out work: %s\n%s\n' $U/set/ $U/$1/ "$2"; }
j=$(job out 'cp $FOREBAY_IN_S/f $FOREBAY_WORK' | submit alice)
next=$(echo 'cmp set/f out/f' | submit alice --dependency=afterok:$j)
delivers $j; completes $next
grep -q "Starting stage.in.*JobId=$j\b\|JobId=$j\b.*slurm_bb_data_in\|slurm_bb_data_in.*JobId=$j\b" $LOG/ctl-slurmctld-file.log
"#;

const FAILED_COPY_IS_PARKED: &str = r#"
j=$(submit alice <<END
#FOREBAY opt gate=bb
#FOREBAY scratch
#FOREBAY out work: $U/out/
echo new >\$FOREBAY_WORK/f; mkdir out; echo old >out/f
END
)
reaches $j PARKED; completes $j; rm out/f; as_user alice forebay job retry $j; delivers $j; same "$(<out/f)" new
"#;

const FAILED_JOB_DELIVERS_ITS_OWN_OUTPUTS: &str = r#"
j=$(submit alice <<END
#FOREBAY opt gate=bb
#FOREBAY scratch
#FOREBAY out work: $U/good/
#FOREBAY out work: $U/bad/ when=fail
echo log >\$FOREBAY_WORK/f; exit 3
END
)
within 200 is_over $j; same "$(state $j) $(<bad/f)" 'FAILED log'; test ! -e good
"#;

const RUNS: &str = r#"
printf '#FOREBAY opt gate=bb\n#FOREBAY scratch\n#FOREBAY out work: %s\n%s\n' $U/out/ \
    'touch $FOREBAY_WORK/f up; until [ -e go ]; do sleep 0.2; done' | submit alice
appears up
"#;

fn run(lab: Lab) {
    let more = SiteSettings { burst_buffer: true, slurm_conf: "DebugFlags=BurstBuffer\n".into(), ..Default::default() };
    let mut at = Workflows::start_in(lab, &more);
    at.run_all(&[
        ("stages", SLURM_RUNS_BOTH_STAGES),
        ("parked", FAILED_COPY_IS_PARKED),
        ("failed", FAILED_JOB_DELIVERS_ITS_OWN_OUTPUTS),
    ]);
    // Without a stager the stage-out lasts long enough to be seen.
    at.run("shown", RUNS);
    at.site.stagerd.kill().unwrap();
    at.run("shown", "touch go; within 60 says STAGE_OUT state $(<jobs); test ! -e out/f");
    at.site.crash_stagerd().unwrap();
    at.run("shown", "completes $(<jobs); test -e out/_FOREBAY_SUCCESS");
}

#[test]
fn slurm_waits_for_stage_in_and_stage_out() {
    run(Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap());
}

#[test]
fn long_slurm_24_11_polls_the_stages() {
    let release = SlurmRelease::find("24.11").unwrap();
    run(Lab::builder().slurm_release(release).slurm_nodes(1).storage_hosts(3).start().unwrap());
}
