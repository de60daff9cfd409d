//! Jobs that depend on each other's results, and Slurm's own behaviour around them.

use forebay_tests::SiteSettings;

use super::Workflows;

const CHILD_INHERITS_NO_OPTION: &str = r#"
echo -e '#!/bin/sh\necho "child: $(env | grep -cE "^FOREBAY_(WORK|OUT|JOB|OPT)") $TMPDIR"' >child.sh
p=$(submit alice <<END
#SBATCH --forebay='scratch; opt tmpdir=yes; out work: $U/out/'
echo parent >\$FOREBAY_WORK/result
sbatch --parsable -o $D/child.log $D/child.sh >$D/child
END
)
delivers $p; completes $(<child); same "$(<out/result)" parent
grep -q '^child: 0 ' child.log; ! grep $M child.log || false
"#;

const NEXT_STEP_WAITS_FOR_PARKED_OUTPUT: &str = r#"
as_user alice sh -c 'mkdir mid; echo last-week >mid/v'
printf '#!/bin/sh\n#FOREBAY scratch\n#FOREBAY out work: %s\necho new >$FOREBAY_WORK/v\n' $U/mid/ >a.sh
says 'W-OUT-EXISTS|E-OUT-EXISTS' as_user alice forebay job check a.sh
a=$(submit alice <a.sh); reaches $a PARKED
b=$(printf '#FOREBAY in %s as=m\ncat $FOREBAY_IN_M/v\n' $U/mid/ | submit alice)
c=$(echo "cat $D/mid/v" | submit alice --dependency=afterok:$a)
shows $b "parked outputs of job $a"; shows $c "parked outputs of job $a"
rm mid/v; as_user alice forebay job retry $a
completes $b; completes $c; same "$(cat $b.log $c.log | xargs)" 'new new'
"#;

const PLAIN_DEPENDANT_FINDS_EVERY_FILE: &str = r#"
a=$(printf '#FOREBAY scratch\n#FOREBAY out work: %s\ncd $FOREBAY_WORK; seq 100 | split -l1 - part\n' $U/out/ | submit alice)
b=$(echo "ls $D/out | grep -c ^part" | submit alice --dependency=afterok:$a)
completes $b; same "$(<$b.log)" 100
"#;

const RESUBMITTED_JOB_READS_THE_NEW_CHECKPOINT: &str = r#"
as_user alice sh -c 'mkdir ckpt; echo 0 >ckpt/step'
cat >run.sh <<END
#!/bin/bash -e
#SBATCH -o $D/%j.log
#FOREBAY in $U/ckpt/ as=c include=step
#FOREBAY scratch
#FOREBAY out work: $U/ckpt/ conflict=overwrite
n=\$((\$(<\$FOREBAY_IN_C/step) + 1)); echo \$n >\$FOREBAY_WORK/step; echo \$SLURM_JOB_ID >$D/run\$n
((n >= 3)) || { sbatch $D/run.sh; sleep 4; }
END
submit alice <run.sh; appears run3; delivers $(<run3); same "$(<ckpt/step)" 3
"#;

const SECOND_REQUEUE_REPLACES_THE_JOBS_OWN_CHECKPOINT: &str = r#"
j=$(submit alice --requeue <<END
#FOREBAY scratch
#FOREBAY out work: $U/ckpt/ when=requeue
echo \$FOREBAY_ATTEMPT >\$FOREBAY_WORK/last; touch $D/began\$FOREBAY_ATTEMPT
((FOREBAY_ATTEMPT >= 2)) || sleep 200
END
)
for attempt in 0 1; do
    appears began$attempt; reaches $j RUNNING; scontrol requeue $j
    within 100 says "^$attempt" cat ckpt/last; hurry $j
done
completes $j
"#;

const PARSABLE_IS_QUIET_AND_CHDIR_MAY_BE_RELATIVE: &str = r#"
mkdir data; echo hello >data/f
j=$(as_user alice sbatch --parsable -o $D/%j.log -D ./ --forebay='in file://%d/data/' --wrap 'cat $FOREBAY_IN_DATA/f' 2>&1)
[[ $j =~ ^[0-9]+$ ]]; echo $j >>jobs; completes $j; same "$(<$j.log)" hello
"#;

const HOLDS_AND_RELEASES_KEEP_THEIR_MEANING: &str = r#"
script=$(printf '#FOREBAY in %s as=s\ncat $FOREBAY_IN_S/f\n' $U/late/)
released=$(submit alice --hold --comment=mine <<<"$script"); held=$(submit alice <<<"$script")
reaches $released WAIT_USER; reaches $held WAIT_USER
as_user alice scontrol release $released; as_user alice scontrol hold $held
mkdir late; echo data >late/f
for j in $held $released; do as_user alice forebay job retry $j; done
completes $released; same "$(<$released.log) $(squeue -h -t all -j $released -o %k)" 'data mine'
shows $held 'data ready'; same "$(squeue -h -j $held -o %r)" JobHeldUser
as_user alice scontrol release $held; completes $held
"#;

const SKIPPED_INPUT_IS_TOLD: &str = r#"
j=$(printf '#FOREBAY in %s\n#FOREBAY opt on_error=start\ntrue\n' $U/none/ | submit alice)
completes $j; reaches $j 'DONE|CLOSED'; grep E-IN-404 $j.log
says E-IN-404 forebay job status $j; refused E-IN-404 forebay job wait $j
"#;

const SKIPPED_OUTPUT_IS_TOLD_AND_CAN_BE_DELIVERED: &str = r#"
j=$(printf '#FOREBAY scratch\n#FOREBAY out work: %s\necho x >$FOREBAY_WORK/f; touch up; sleep 300\n' $U/out/ | submit alice)
appears up; as_user alice scancel $j
refused E-OUT-SKIPPED as_user alice forebay job wait $j --for out --timeout 200
! says ' ok$' forebay job status $j || false
as_user alice forebay job retry $j; as_user alice forebay job wait $j --for out --timeout 3m; same "$(<out/f)" x
"#;

const CANCELLED_JOB_KEEPS_ITS_CAUSE: &str = r#"
j=$(printf '#FOREBAY in %s as=m\n#FOREBAY opt on_error=cancel\ntrue\n' $U/none/ | submit alice)
reaches $j CLOSED; same "$(state $j)" CANCELLED
says 'never started, E-IN-404' forebay job status $j; says 'CANCELLED E-IN-404' forebay job report $j
same "$(forebay job wait $j --for out &>/dev/null || echo $?)" 5
"#;

/// The damage leaves the object's size, time and inode, and so its ETag.
const DAMAGED_RESULT_DOES_NOT_REACH_THE_NEXT_JOB: &str = r#"
noise good 9M
delivers $(printf '#FOREBAY scratch\n#FOREBAY out work: %s\ncp %s $FOREBAY_WORK/model\n' $U/result/ $D/good | submit alice)
touch -r result/model time; printf XXXXXXXX | dd of=result/model bs=1 seek=5000 conv=notrunc status=none; touch -r time result/model
whole=$(printf '#FOREBAY in %s as=m\ncmp $FOREBAY_IN_M/model %s\n' $U/result/ $D/good | submit alice)
single=$(printf '#FOREBAY in %s as=m\ncmp $FOREBAY_IN_M %s\n' $U/result/model $D/good | submit alice)
for j in $whole $single; do
    shows $j E-IN-DAMAGED; says 'result/model.*hash in its manifest' forebay job status $j; same "$(state $j)" PENDING
done
for mode in ro cow; do
    j=$(printf '#FOREBAY in %s as=m ready=none mode=%s\n! cat $FOREBAY_IN_M/model >/dev/null\n' $U/result/ $mode | submit alice)
    completes $j; says 'Input/output error' cat $j.log
done
dd if=good of=result/model conv=notrunc status=none; touch -r time result/model
for j in $whole $single; do as_user alice forebay job retry $j; completes $j; done
"#;

const CHECK_WARNS_OF_WHAT_FAILS_LATER: &str = r#"
check() { printf '#!/bin/sh\n%s\n#FOREBAY scratch\n#FOREBAY out %s\n' "$@" >a.sh; as_user alice forebay job check a.sh; }
says W-DIR-ARRAY check '' "work: $U/%a/"; says 'no problems' check '#SBATCH --array=1-2' "work: $U/%a/"
says W-OUT-WILDCARD check '' "work:*.txt $U/%j/"
"#;

const FAILED_PATH_RULE_IS_TOLD: &str = r#"
mkdir -m 1777 $M/ruled; as_user bob sh -c 'mkdir out; echo old >out/f'
j=$(echo "cd $M/ruled; mkdir \$SLURM_JOB_ID; echo new >\$SLURM_JOB_ID/f" | submit bob); completes $j
within 100 says 'path rule' as_user bob forebay job status $j
within 30 says 'path rule' fb events; same "$(<out/f)" old
"#;

const FAILED_DEPENDENCY_CAN_BE_REPLACED: &str = r#"
a=$(printf '#FOREBAY scratch\nsleep 3; false\n' | submit alice)
plain=$(echo true | submit alice --dependency=afterok:$a)
staged=$(printf '#FOREBAY scratch\ntest -d $FOREBAY_WORK\n' | submit alice --dependency=afterok:$a)
for j in $plain $staged; do
    shows $j failed; within 100 says JobHeldAdmin squeue -h -j $j -o %r
    as_user alice scontrol update job=$j dependency=; completes $j
done
"#;

#[test]
fn jobs_see_each_others_results_and_slurm_behaves_as_without_forebay() {
    let site_toml = "[[path_rule]]\npath = '/ruled/%j'\nexport = 'file:///run/lab/cold/rule/out/'\n".into();
    let at = Workflows::start(&SiteSettings { site_toml, ..SiteSettings::default() });
    at.lab.expect_logged(&["path rule failed", "result/model failed verification"]);
    at.run_all(&[
        ("child", CHILD_INHERITS_NO_OPTION),
        ("parked", NEXT_STEP_WAITS_FOR_PARKED_OUTPUT),
        ("plain", PLAIN_DEPENDANT_FINDS_EVERY_FILE),
        ("resubmit", RESUBMITTED_JOB_READS_THE_NEW_CHECKPOINT),
        ("parsable", PARSABLE_IS_QUIET_AND_CHDIR_MAY_BE_RELATIVE),
        ("holds", HOLDS_AND_RELEASES_KEEP_THEIR_MEANING),
        ("input", SKIPPED_INPUT_IS_TOLD),
        ("output", SKIPPED_OUTPUT_IS_TOLD_AND_CAN_BE_DELIVERED),
        ("cancel", CANCELLED_JOB_KEEPS_ITS_CAUSE),
        ("damaged", DAMAGED_RESULT_DOES_NOT_REACH_THE_NEXT_JOB),
        ("check", CHECK_WARNS_OF_WHAT_FAILS_LATER),
        ("rule", FAILED_PATH_RULE_IS_TOLD),
    ]);
}

/// Slurm takes a minute for each of these.
#[test]
fn long_jobs_go_on_after_two_requeues_or_a_failed_dependency() {
    let at = Workflows::start(&SiteSettings::default());
    // Alone, because it hurries a job.
    at.run_all(&[("requeue", SECOND_REQUEUE_REPLACES_THE_JOBS_OWN_CHECKPOINT)]);
    at.run_all(&[("dependency", FAILED_DEPENDENCY_CAN_BE_REPLACED)]);
}
