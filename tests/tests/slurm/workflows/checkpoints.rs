//! The `checkpoint` directive.

use forebay_tests::SiteSettings;

use super::Workflows;

/// `$P` is the place, and `$F` the directory with its objects.
const RESUMES_PRUNES_AND_FALLS_BACK: &str = r#"
noise frozen 1M; mkdir -m 777 $F; echo mine >$F/notes
# Each job counts one step up.
job() { submit alice <<END
#FOREBAY checkpoint work:ckpt/ $P/ keep=2 ${1:-}
cd \$FOREBAY_CHECKPOINT; [ -e step ] || { echo 0 >step; mkdir sub; cp $D/frozen sub; ln -s sub/frozen last; }
test ! -e stray; cmp last $D/frozen; step=\$(<step); echo "from \$step of \$FOREBAY_GENERATION"; echo \$((step + 1)) >step
END
}
a=$(job); b=$(job); c=$(job); delivers $c
says 'starts from nothing.*W-CKPT-START' cat $a.log; same "$(grep -h ^from $a.log $b.log $c.log | xargs)" 'from 0 of 0 from 1 of 1 from 2 of 2'
same "$(cat $F/*/step $F/notes | xargs)" '2 3 mine'; cmp frozen $F/gen-000003/sub/frozen
for j in $b $c; do forebay job discard $j; within 60 test ! -e $M/job/$j; done
echo 7 >$F/gen-000003/step
j=$(printf '#FOREBAY in %s/gen-newest/ as=c\ncat $FOREBAY_IN_C/step\n' $P | submit alice)
delivers $j; says W-CKPT-DAMAGED cat $j.log; same "$(tail -1 $j.log)" 2
says 'differs from its hash' as_user alice forebay job generations $P/
echo stray >$F/gen-000002/stray
j=$(job); delivers $j; says 'from 2 of 2' cat $j.log; says W-CKPT-DAMAGED cat $j.log
echo 3 >$F/gen-000003/step; j=$(printf '#FOREBAY checkpoint work:ckpt/ %s/ from=3 keep=9\ncat $FOREBAY_CHECKPOINT/step\n' $P | submit alice)
delivers $j; same "$(<$j.log)" 3; test ! -e $F/gen-000003/_FOREBAY_DAMAGED
j=$(job from=2); delivers $j; same "$(<$j.log)" 'from 2 of 2'
j=$(job from=1); shows $j E-CKPT-404; scancel $j
check() { printf '#!/bin/sh\n#FOREBAY checkpoint work:ckpt/ %s/ from=%s\n' $P $1 >check.sh; as_user alice forebay job check check.sh; }
refused E-CKPT-404 check 1; says 'no problems' check $((10#$(ls $F | grep gen- | tail -1 | cut -d- -f2)))
newest=$(ls $F); delivers $(printf '#FOREBAY checkpoint work:ckpt/ %s/\ntrue\n' $P | submit alice); same "$(ls $F)" "$newest"
rm $F/*/_FOREBAY_SUCCESS; j=$(job); shows $j E-CKPT-DAMAGED; scancel $j
"#;

const A_KILLED_SAVE_IS_NOT_RESUMED: &str = r#"
j=$(submit alice --requeue -w n1 <<END
#FOREBAY checkpoint work:ckpt/ $U/run/ every=2s marker=done
cd \$FOREBAY_CHECKPOINT
if [ -e done ]; then cat a b; exit; fi
echo 1 | tee a >b; touch done; forebay job checkpoint >/dev/null
echo 2 | tee a >b; touch done; until grep -qs 2 $D/run/*/b; do sleep 1; done
echo 3 >a; sleep 8; touch $D/half; sleep 300
END
)
appears half; scontrol requeue $j; hurry $j reqnodelist=n2; delivers $j
same "$(tail -2 $j.log | xargs)" '2 2'; says W-CKPT-START cat $j.log; same "$(<$M/job/$j/work/ckpt.before-requeue/a)" 3
 same "$(cat run/*/a | uniq | xargs)" '1 2'
"#;

const AN_UNFINISHED_GENERATION_IS_DELETED_WHOLE: &str = r#"
# As a host leaves it that is killed during a save.
as_user alice mkdir -p $D/run/gen-000001/sub
as_user alice touch $D/run/gen-000001/{_forebay_manifest.json,sub/.forebay-part.0123456789abcdef}
echo '{"label": "checkpoint of a job", "id": "killed"}' >run/gen-000001/_forebay_manifest.json
delivers $(printf '#FOREBAY checkpoint work:c/ %s/run/\necho 1 >$FOREBAY_CHECKPOINT/a\n' $U | submit alice)
same "$(ls -A run)" gen-000002
"#;

const AN_OPEN_FILE_IS_NOT_TAKEN: &str = r#"
j=$(submit alice <<END
#FOREBAY checkpoint work:ckpt/ $U/run/ every=2s
cd \$FOREBAY_CHECKPOINT; echo first >model; echo whole >model; until [ -e $D/run/gen-000001/_FOREBAY_SUCCESS ]; do sleep 1; done
exec 3>model; echo cut >&3; sleep 12; kill -9 \$\$
END
)
within 200 is_over $j; reaches $j 'DONE|CLOSED'; same "$(cat run/*/model)" whole; says 'as generation 1' forebay job status $j
"#;

const THE_FILE_OF_A_DEAD_PROCESS_IS_NOT_TAKEN: &str = r#"
j=$(submit alice <<END
#FOREBAY checkpoint work:ckpt/ $U/run/ every=2s keep=9
cd \$FOREBAY_CHECKPOINT; echo whole >model; forebay job checkpoint --wait
( flock 9; false ) 9>lock || forebay job checkpoint
{ bash -c 'echo cut; kill -9 \$\$'; } >model || sleep 12
forebay job checkpoint 2>&1 | grep 'writer of model has died'
python3 -c 'import os; os.write(os.open("model", os.O_WRONLY), b"new\n"); os.execv("/bin/false", ["false"])' || true
END
)
delivers $j; same "$(cat run/*/model | uniq | xargs)" 'whole new'
j=$(submit alice <<END
#FOREBAY checkpoint work:ckpt/ $U/last/
bash -c 'exec 3>\$FOREBAY_CHECKPOINT/a; kill -9 \$\$' || until getfattr -n user.forebay.abandoned \$FOREBAY_CHECKPOINT/a; do sleep 1; done
END
)
completes $j; refused E-CKPT-BUSY forebay job wait $j --for out
touch $M/job/$j/work/ckpt/a; forebay job retry $j; delivers $j; test -e last/gen-000001/a
"#;

const AN_ARRAY_WITH_ONE_PLACE_IS_WARNED: &str = r#"
task() { printf '#FOREBAY checkpoint work:c/ %s\ntrue\n' $U/$1/ | submit alice -a $2; }
one=$(task all 3 2>said); says W-ARRAY-CKPT cat said; own=$(task %a 3-4); delivers $one; delivers $own
says W-ARRAY-CKPT forebay job report $one; ! says W-ARRAY forebay job report $own || fail "%a is warned of"
forebay job keep $own --for 9d; says '(8|9) days' forebay job status ${own}_3
"#;

const ONLY_A_NEW_AND_WHOLE_MARKER_COUNTS: &str = r#"
killed() {
    j=$(printf '#FOREBAY checkpoint work:c/ %s marker=done\ncd $FOREBAY_CHECKPOINT; %s; kill -9 $$\n' $U/$1/ "$2" | submit alice)
    within 200 is_over $j; reaches $j 'DONE|CLOSED'
}
first='echo 2 >../a; echo 1 >a; echo 1 >done; forebay job checkpoint'
killed empty "$first; echo 2 >a; exec 3>done"; killed old "$first; cp -p ../a a"
says 'ok, but W-CKPT-MARKER' forebay job status $j
killed steps 'mkdir s1 new; touch s1/done; echo 2 >new/a; touch new/done; mv new s2; ln -s s2 last; rm -r s1'
same "$(cat empty/*/a old/*/a steps/*/last/a | xargs)" '1 1 2'
refused E-DIR-DUPLICATE as_user alice sbatch --forebay="checkpoint work:c/ $U/one/; checkpoint work:d/ $U/one" --wrap true
"#;

/// The next attempt finds the whole save and the log at the same path, and nothing of the save that was cut.
const A_REQUEUE_KEEPS_THE_DIRECTORY: &str = r#"
job() { submit alice --requeue <<END
#FOREBAY checkpoint work:ckpt/ $U/run/ every=30m keep=3
cd -P \$FOREBAY_CHECKPOINT; echo "in \$PWD"; [ ! -e train.log ] || { echo found \$(ls) \$(cat *.ckpt); exit; }
exec 3>train.log; echo 110 >hpc_ckpt_1.ckpt; echo 1 >last.ckpt; forebay job checkpoint --wait >/dev/null
echo 120 >hpc_ckpt_2.ckpt; printf 'PK\3\4 and no end' | tee last.ckpt >hpc_ckpt_3.ckpt
scontrol requeue \$SLURM_JOB_ID; sleep 300
END
}
j=$(job); within 200 says Restarts=1 scontrol show job $j; hurry $j; delivers $j; k=$(job); delivers $k
same "$(grep -h ^found $j.log $k.log | uniq -c | xargs)" '2 found hpc_ckpt_1.ckpt hpc_ckpt_2.ckpt last.ckpt train.log 110 120 1'
same "$(grep -h '^in ' $j.log $k.log | uniq | wc -l)" 1; test -e $(sed -n 's/^in //p' $k.log)/train.log
"#;

/// In one directory a shell dies with the step's last file open, and in the other that file is not begun.
const A_REQUEUE_REMOVES_HALF_A_PLAIN_STEP: &str = r#"
j=$(submit alice --requeue <<END
#FOREBAY checkpoint work:open/ $U/open/
#FOREBAY checkpoint work:half/ $U/half/
cd \$FOREBAY_WORK; [ ! -e open/step-1 ] || { echo found */step-*; exit; }
mkdir {open,half}/step-{1,2}; touch {open,half}/step-{1/a,1/b,2/a}
bash -c 'exec >open/step-2/b; /bin/echo part; kill -9 \$\$' || until getfattr -n user.forebay.abandoned open/step-2/b; do sleep 0.2; done
scontrol requeue \$SLURM_JOB_ID; sleep 300
END
)
within 200 says Restarts=1 scontrol show job $j; hurry $j; delivers $j; says 'W-CKPT-START' cat $j.log
same "$(grep ^found $j.log | xargs -n1 | LC_ALL=C sort | xargs)" 'found half.before-requeue/step-2 half/step-1 open.before-requeue/step-2 open/step-1'
"#;

/// Nothing shows that two plain files belong together, so only the end of an attempt publishes them.
const HALF_A_PLAIN_SAVE_IS_NO_GENERATION: &str = r#"
j=$(submit alice --requeue <<END
#FOREBAY checkpoint work:ckpt/ $U/run/ every=2s
cd \$FOREBAY_CHECKPOINT; [ ! -e b ] || { echo found \$(cat a b); exit 1; }
for step in 1 2; do echo \$step >a; sleep 7; echo \$step >b; done; scontrol requeue \$SLURM_JOB_ID; sleep 300
END
)
within 200 says Restarts=1 scontrol show job $j; hurry $j; within 200 is_over $j; reaches $j 'DONE|CLOSED'
says 'found 2 2' cat $j.log; same "$(cat run/*/{a,b} | xargs)" '2 2'; says unproven as_user alice forebay job generations $U/run/
"#;

const ONLY_A_PROVEN_GENERATION_DISPLACES_A_PROVEN_ONE: &str = r#"
job() {
    j=$(printf '#FOREBAY checkpoint work:c/ %s keep=1\ncd $FOREBAY_CHECKPOINT; seq %s -1 1 | tee a >b; exit %s\n' $U/run/ $1 $2 | submit alice)
    within 200 is_over $j; reaches $j 'DONE|CLOSED'; same "$(head -qn1 run/*/a | xargs)" "$3"
}
job 10 0 10; job 20 1 '10 20'; job 30 1 '10 20 30'; says 'W-CKPT-START' cat $j.log; job 40 1 '10 30 40'
job 50 0 50; job 6 0 '50 6'
"#;

const EACH_SAVE_IS_JUDGED_AND_RUNS_HAVE_A_HISTORY: &str = r#"
save='save() { mkdir -p s-$1; for f in model core 1.end; do echo $1 >s-$1/$f; done; }; cd $FOREBAY_CHECKPOINT'
job() { printf '#FOREBAY checkpoint work:c/ %s marker=*.end exclude=core %s\n%s; %s\n' $U/$1/ "$2" "$save" "$3" | submit alice; }
j=$(job run '' 'save 10; forebay job checkpoint; save 20; mkdir s-30; ln -s s-30 next; ln -s $FOREBAY_CHECKPOINT/s-30 far; echo 30 >s-30/model; kill -9 $$')
k=$(job run '' 'rm -f next far; ls -d * */core 2>&- | xargs; save 80; mkdir runs; echo loss >runs/events; ln -s $FOREBAY_CHECKPOINT/s-80 runs/last'); delivers $k
! says W-OUT-LINK forebay job status $k || fail "the link is warned of"; same "$(readlink run/gen-000003/runs/last)" ../s-80
same "$(<$k.log)" 's-10 s-20'; same "$(ls run/gen-000003 | grep -v ^_ | xargs)" 'runs s-10 s-20 s-80'
mkdir old; echo 5 >old/model; install -d -m 700 -o bob closed; echo 5 >closed/model
check() { printf '#!/bin/sh\n#FOREBAY checkpoint work:c/ %s/fork/ from=%s\n' $U $U/$1/ >check.sh; as_user alice forebay job check check.sh; }
refused E-IN-403 check closed; refused E-CKPT-404 check run/gen-000099; says 'no problems' check old
fork=$(job fork from=$U/run/gen-000001/ 'echo *; save 11'); again=$(job fork from=$U/run/ 'echo *'); own=$(job own from=$U/old/ 'cat model; save 6')
look=$(printf '#FOREBAY in %s/run/gen-newest/ as=new\n#FOREBAY in %s/run/gen-newest/s-20/ as=part\ncat $FOREBAY_IN_NEW/s-80/model $FOREBAY_IN_PART/model\n' $U $U | submit alice)
for j in $again $own $look; do delivers $j; done
same "$(cat $fork.log $again.log $own.log $look.log | xargs)" 's-10 s-10 s-11 5 80 20'
rm run/gen-000003/s-80/model; j=$(printf '#FOREBAY in %s/run/gen-newest/ as=new\ntest ! -e $FOREBAY_IN_NEW/s-80\n' $U | submit alice)
delivers $j; says 'generation 3 .* is damaged.*W-CKPT-DAMAGED' cat $j.log
"#;

const A_SCRIPT_THAT_HIDES_A_FAILURE_AND_A_LINK_AS_MARKER: &str = r#"
job() { printf '#FOREBAY checkpoint work:c/ %s %s\ncd $FOREBAY_CHECKPOINT; %s\n' $U/$1/ "$2" "$3" | submit alice; }
j=$(job trainer '' 'mkdir checkpoint-{1,2}; echo x >checkpoint-1/trainer_state.json; sleep 1; echo x >checkpoint-2/model')
k=$(job trainer '' ls); j=$(job link marker=latest 'echo 1 >a; echo 1 >b; sync a b; ln -s a latest; exit 1')
half=$(job plain '' 'mkdir step-{1,2}; touch step-1/{a,b} step-2/a; printf "PK\3\4" >step-2/b.pt')
delivers $k; same "$(<$k.log)" checkpoint-1; appears link/gen-000001/b
reaches $half DONE; says 'W-CKPT-UNSAVED.*step-2' forebay job status $half; test -e plain/gen-000001/step-1/b -a ! -e plain/gen-000001/step-2
"#;

/// Each program closes its second save itself. Only `half` and `handler` have not finished it.
const A_PROGRAM_THAT_UNWINDS_PUBLISHES_NO_HALF_SAVE: &str = r#"
cat >save.py <<'END'
import os, pickle, signal, sys
how = sys.argv[1]
if how == "handler":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
open(how + "/step_1", "wb").write(b"1" if how == "pickle" else bytes(100))
with open(how + ("/tmp" if how == "renamed" else "/step_2"), "wb") as file:
    file.write(pickle.dumps({"step": 1}) if how == "pickle" else b"bytes")
    if how == "handler":
        signal.raise_signal(signal.SIGTERM)
if how == "renamed":
    os.rename("renamed/tmp", "renamed/step_2")
if how == "killed":
    signal.raise_signal(signal.SIGKILL)
sys.exit(1)
END
ways='half handler killed pickle renamed'
j=$({ for how in $ways; do echo '#FOREBAY' checkpoint work:$how/ $U/$how/; done
    echo "cd \$FOREBAY_WORK; for how in $ways; do python3 $D/save.py \$how || true; done; exit 1"; } | submit alice)
within 200 is_over $j; reaches $j 'DONE|CLOSED'; says 'W-CKPT-UNSAVED.*may be cut short' forebay job status $j
same "$(dirname */gen-000001/step_2 | cut -d/ -f1 | xargs)" 'killed pickle renamed'
"#;

const A_FIRST_RUN_IS_NOT_SAID_TO_RESUME: &str = r#"
j=$(submit alice <<END
#FOREBAY checkpoint work:ckpt/ $U/run/ marker=model every=1s
for step in 1 2 3; do
    echo \$step >\$FOREBAY_CHECKPOINT/model
    until grep -qs \$step $D/run/*/model; do forebay job status \$SLURM_JOB_ID | grep ^out; sleep 0.5; done
done
END
)
delivers $j; says 'started empty' cat $j.log; ! says 'started from' cat $j.log || fail "it is said to resume"
"#;

#[test]
fn no_whole_save_is_lost_and_no_half_one_is_published() {
    Workflows::start(&SiteSettings::default()).run_all(&[
        ("requeue", A_REQUEUE_KEEPS_THE_DIRECTORY),
        ("step", A_REQUEUE_REMOVES_HALF_A_PLAIN_STEP),
        ("plain", HALF_A_PLAIN_SAVE_IS_NO_GENERATION),
        ("proven", ONLY_A_PROVEN_GENERATION_DISPLACES_A_PROVEN_ONE),
        ("history", EACH_SAVE_IS_JUDGED_AND_RUNS_HAVE_A_HISTORY),
        ("hidden", A_SCRIPT_THAT_HIDES_A_FAILURE_AND_A_LINK_AS_MARKER),
        ("unwinds", A_PROGRAM_THAT_UNWINDS_PUBLISHES_NO_HALF_SAVE),
        ("first", A_FIRST_RUN_IS_NOT_SAID_TO_RESUME),
    ]);
}

const A_RUN_WITHOUT_SAVES_SAYS_SO: &str = r#"
j=$(printf '#FOREBAY checkpoint work:c/ %s/run/ every=2s\nsleep 300\n' $U | submit alice)
shows $j 'W-CKPT-UNSAVED.*a file in work:c'; scancel $j
"#;

#[test]
fn long_a_run_without_saves_says_so() {
    Workflows::start(&SiteSettings::default()).run("idle", A_RUN_WITHOUT_SAVES_SAYS_SO);
}

#[test]
fn jobs_resume_from_the_newest_whole_generation() {
    let at = Workflows::start(&SiteSettings::default());
    let _store = at.attach_store();
    at.lab.expect_logged(&["gen-000003/step failed verification"]);

    at.run_all(&[
        ("directory", &format!("P=$U/run F=$D/run{RESUMES_PRUNES_AND_FALLS_BACK}")),
        ("s3", &format!("P=s3://org-out/run F=$COLD/org-out/run{RESUMES_PRUNES_AND_FALLS_BACK}")),
        ("markers", ONLY_A_NEW_AND_WHOLE_MARKER_COUNTS),
        ("killed", A_KILLED_SAVE_IS_NOT_RESUMED),
        ("unfinished", AN_UNFINISHED_GENERATION_IS_DELETED_WHOLE),
        ("open", AN_OPEN_FILE_IS_NOT_TAKEN),
        ("dead", THE_FILE_OF_A_DEAD_PROCESS_IS_NOT_TAKEN),
        ("array", AN_ARRAY_WITH_ONE_PLACE_IS_WARNED),
    ]);
}

const A_PAUSED_WRITER_AND_A_TIGHT_QUOTA: &str = r#"
fb fs quota set demo --user alice --hard-limit 10MiB
j=$(submit alice -w n1 <<END
#FOREBAY checkpoint work:ckpt/ $U/run/ every=2s keep=20
cd \$FOREBAY_CHECKPOINT; exec 3>model; echo half >&3; sync model; touch $D/open; until [ -e $D/go ]; do sleep 1; done
for step in 1 2; do head -c 4M /dev/urandom >model; forebay job checkpoint --wait; cmp model $D/run/gen-00000\$step/model; done
END
)
echo $j >$T/job; appears open; pkill -STOP -x forebay-client; sleep 60
"#;

const THE_PAUSED_WRITER_RETURNS: &str = r#"
j=$(<$T/job); within 120 says 'node n1 is silent' forebay job status $j; pkill -CONT -x forebay-client
cd ../paused; test ! -e run/gen-000001; touch go; delivers $j
"#;

/// The job has no hot copy to remove, as when a periodic clone has just removed it.
const THE_LAST_CLONE_WAITS_FOR_SPACE_THAT_IS_BEING_FREED: &str = r#"
fb fs quota set demo --user bob --hard-limit 10MiB; install -d -o bob $M/bobs
j=$(submit bob -w n2 <<END
#FOREBAY checkpoint work:ckpt/ $U/run/ marker=done
cd \$FOREBAY_CHECKPOINT
# Until the shards know the quota, they refuse nothing.
while truncate -s 20M ../probe; fallocate --keep-size -l 20M ../probe 2>/dev/null; do : >../probe; sleep 0.2; done
head -c 4M /dev/urandom | tee model >$M/bobs/filler; sync $M/bobs/filler; touch done
END
)
# The first attempt is to find the quota used up.
completes $j; sleep 1; rm $M/bobs/filler; delivers $j; test -s run/gen-000001/model
"#;

#[test]
fn long_a_paused_writer_stops_generations_and_a_hot_copy_does_not() {
    let mut at = Workflows::start(&SiteSettings::default());
    at.lab.expect_logged(forebay_tests::logs::provoked::ENDED_SESSIONS);
    at.lab.expect_logged(forebay_tests::logs::provoked::HOST_OUTAGE);
    at.run("paused", A_PAUSED_WRITER_AND_A_TIGHT_QUOTA);
    // New leaders do not know what the node has open.
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    at.run("returned", THE_PAUSED_WRITER_RETURNS);
}

#[test]
fn long_the_last_clone_waits_for_space_that_is_being_freed() {
    Workflows::start(&SiteSettings::default()).run("freed", THE_LAST_CLONE_WAITS_FOR_SPACE_THAT_IS_BEING_FREED);
}
