//! `out`, `job out` and `every=` follow the same rules.

use forebay_tests::SiteSettings;

use super::{Workflows, workspaces};

const A_FAILED_PERIODIC_COPY_SHOWS: &str = r#"
as_user alice sh -c 'mkdir ckpt; echo old >ckpt/model'
j=$(printf '#FOREBAY scratch\n#FOREBAY out work: %s every=3s\necho new >$FOREBAY_WORK/model; sleep 300\n' $U/ckpt/ | submit alice)
shows $j E-OUT-EXISTS; scancel $j; same "$(<ckpt/model)" old
"#;

const AN_EXCLUDED_FILE_MAY_CHANGE: &str = r#"
j=$(submit alice <<END
#FOREBAY scratch
#FOREBAY out work: $U/ckpt/ every=3s exclude=*.tmp
cd \$FOREBAY_WORK; exec 3>next.tmp; echo 1 >model
until [ -e $D/go ]; do echo more >&3; sync next.tmp; sleep 0.02; done
END
)
appears ckpt/model; if says E-OUT forebay job status $j; then false; fi
touch go; delivers $j; test ! -e ckpt/next.tmp
"#;

const A_HALF_WRITTEN_FILE_REPLACES_NO_WHOLE_ONE: &str = r#"
j=$(submit alice <<END
#FOREBAY scratch
#FOREBAY out work: $U/ckpt/ every=2s when=always
cd \$FOREBAY_WORK; arrives() { until grep -qs \$1 $D/ckpt/\$2 && [ -e $D/ckpt/_FOREBAY_SUCCESS ]; do sleep 0.2; done; }
echo whole >model; echo one >history; exec 3>progress; echo one >&3; arrives one progress
exec 4>>history; echo two >&3; echo two >&4; arrives two progress; arrives two history
rm model; sh -c 'exec >model; echo half; until [ -e $D/go ]; do sleep 0.2; done; kill -9 \$\$'
END
)
is_whole() { same "$(<ckpt/model)" whole; test -e ckpt/_FOREBAY_SUCCESS; }
shows $j E-OUT-COPY; is_whole; touch go
if forebay job wait $j --for out; then false; fi; is_whole
touch /mnt/forebay/job/$j/work/model; forebay job retry $j; within 60 grep half ckpt/model

# Nor does a failed run without copies replace the result of the run before it.
run() { printf '#FOREBAY scratch\n#FOREBAY out work: %s when=always conflict=overwrite\ncd $FOREBAY_WORK; %s\n' $U/rerun/ "$1" | submit alice; }
delivers $(run 'seq 1000 >table.csv'); j=$(run 'seq 5 >table.csv; false')
if forebay job wait $j --for out; then false; fi; says E-OUT-COPY forebay job status $j
same "$(wc -l <rerun/table.csv)" 1000
"#;

const NO_MARKER_STANDS_BESIDE_A_MIXTURE: &str = r#"
j=$(submit alice <<END
#FOREBAY scratch
cd \$FOREBAY_WORK; mkdir -p c/model c/optimizer
save() { echo \$1 | tee c/model/f >c/optimizer/f; forebay job out c $U/ckpt/; }
save 1; chmod 555 $D/ckpt/optimizer; if save 2; then false; fi; chmod 755 $D/ckpt/optimizer
test ! -e $D/ckpt/_FOREBAY_SUCCESS; save 3
END
)
delivers $j; same "$(cat ckpt/*/f | xargs)" '3 3'; test -e ckpt/_FOREBAY_SUCCESS
"#;

const A_CUT_FILE_IS_NOT_DELIVERED: &str = r#"
j=$(submit alice <<END
#FOREBAY scratch capacity=7.5M
cd \$FOREBAY_WORK; head -c 2M /dev/urandom >model; forebay job out model $U/ckpt/
head -c 200M /dev/urandom >model || true; forebay job out model $U/ckpt/ 2>&1 | grep 'is cut short'
echo whole >model; forebay job out model $U/ckpt/ 2>&1 | grep E-OUT-INCOMPLETE
test \$(stat -c %s $D/ckpt/model) = $((2 << 20)); forebay job retry \$SLURM_JOB_ID; until cmp -s model $D/ckpt/model; do sleep 0.2; done
END
)
completes $j; same "$(<ckpt/model)" whole
"#;

const LINKS_WORK_OR_ARE_REPORTED: &str = r#"
echo data >input
j=$(submit alice <<END
#FOREBAY in $U/input
#FOREBAY scratch
cd \$FOREBAY_WORK; mkdir c; echo weights >c/step-9; echo settings >beside
ln -s \$PWD/c/step-9 c/last; ln -s ../beside c/outer; ln -s \$FOREBAY_IN_INPUT c/dangling; forebay job out c $U/ckpt/
until [ -e $D/go ]; do sleep 1; done
END
)
shows $j W-OUT-LINK; touch go
delivers $j; same "$(cat ckpt/last ckpt/outer | xargs)" 'weights settings'; says W-OUT-LINK forebay job status $j
"#;

const EARLIER_COPIES_NEITHER_BLOCK_NOR_PASS_UNSEEN: &str = r#"
a=$(submit alice <<END
#FOREBAY scratch
save() { rm -rf c; mkdir c; for i in \$(seq \$2); do echo \$1 >c/shard-\$i; done; forebay job out c s3://org-out/shards/; }
cd \$FOREBAY_WORK; save earlier 4; save later 2
for epoch in 1 2; do for f in model optimizer; do echo \$epoch >\$f; forebay job out \$f s3://org-out/files/; done; done
END
)
b=$(printf '#FOREBAY in s3://org-out/shards/ as=c\ncat $FOREBAY_IN_C/shard-* >got\n' | submit alice -d afterok:$a)
delivers $a; completes $b; same "$(cat got $COLD/org-out/files/{model,optimizer} | xargs)" 'later later 2 2'
says '2 files of an earlier delivery' cat $b.log
"#;

const A_FAILED_JOB_REPLACES_NO_COPY_WITH_A_CUT_FILE: &str = r#"
j=$(submit alice <<END
#FOREBAY scratch capacity=2MiB
#FOREBAY out work:d/ $U/out/ when=always
cd \$FOREBAY_WORK; mkdir d; echo whole >d/a; forebay job out d $U/out; head -c 9M /dev/urandom >d/a
END
)
reaches $j PARKED; same "$(<out/a)" whole; forebay job discard $j
"#;

/// The program closes its file before it fails, as Python does.
const A_FAILED_JOB_REPLACES_NO_SAVE_WITH_A_SMALLER_ONE: &str = r#"
j=$(submit alice <<END
#FOREBAY checkpoint work:c/ $U/run/ keep=1
#FOREBAY out work:d/ $U/out/ when=always
cd \$FOREBAY_WORK; mkdir d; save() { head -c \$1 /dev/urandom | tee c/state >d/state; }
save 9000; forebay job checkpoint --wait; forebay job out d $U/out/; save 100; exit 1
END
)
reaches $j PARKED; same "$(stat -c %s run/*/state out/state | xargs)" '9000 9000'
forebay job retry $j; reaches $j 'DONE|CLOSED'; same "$(stat -c %s run/*/state out/state | xargs)" '9000 100'
j=$(submit alice <<END
#FOREBAY scratch
#FOREBAY out work:d/ $U/hidden/
cd \$FOREBAY_WORK; mkdir d; head -c 9000 /dev/zero >d/state; forebay job out d $U/hidden/; printf 'PK\3\4' >d/state
END
)
reaches $j PARKED; same "$(stat -c %s hidden/state)" 9000; forebay job discard $j
"#;

const A_NESTED_DELIVERY_WITHDRAWS_THE_OTHERS_MARKER: &str = r#"
delivers $(submit alice <<END
#FOREBAY scratch
cd \$FOREBAY_WORK; mkdir -p d/s; echo 0 | tee d/a >d/s/b; forebay job out d $U/above/; forebay job out d/s $U/below/s/
cp -p d/a old; echo 1 >d/a; touch -r old d/a; forebay job out d $U/above; cmp d/a $D/above/a
echo 2 >d/s/b; forebay job out d/s $U/above/s/ --overwrite; forebay job out d $U/below/ --overwrite
END
)
same "$(find above below -name '_FOREBAY_SUCCESS*' -printf '%h ')" 'above/s below '
j=$(printf '#FOREBAY in %s\ncat $FOREBAY_IN_ABOVE/{a,s/b} >got\n' $U/above/ | submit alice); completes $j; same "$(xargs <got)" '1 2'
delivers $(submit alice <<END
#FOREBAY scratch
#FOREBAY out work:d/ $U/own/
cd \$FOREBAY_WORK; mkdir -p d/s
for path in s/ '' a s/b s/ a; do echo \$((++n)) | tee d/a >d/s/b; forebay job out d/\$path $U/own/\$path; diff -rx '_*' {d,$D/own}/\$path; done
echo last | tee d/a >d/s/b
END
)
same "$(cat own/a own/s/b | xargs) $(find own -name '_FOREBAY_SUCCESS*')" 'last last own/_FOREBAY_SUCCESS'
"#;

const A_PARKED_COPY_IS_NEITHER_LOST_NOR_PUT_OVER_A_NEWER_ONE: &str = r#"
j=$(submit alice <<END
#FOREBAY scratch
cd \$FOREBAY_WORK; mkdir d
for place in freed taken; do
    mkdir $D/\$place; echo other >$D/\$place/b; echo 1 | tee d/a >d/b; forebay job out d $U/\$place/ --async
    until forebay job status \$SLURM_JOB_ID | grep -q E-OUT-EXISTS; do sleep 1; done
    [ \$place = taken ] || rm $D/freed/b; rm d/b; echo 2 >d/a; forebay job out d $U/\$place/
done
END
)
reaches $j PARKED; rm taken/b; forebay job retry $j; within 100 says 'a newer copy' forebay job status $j
forebay job redirect $j $U/old/; delivers $j; same "$(cat freed/[ab] taken/a old/[ab] | xargs)" '2 1 2 1 1'
"#;

/// The scripts ignore that their reads fail.
const THE_RESULT_OF_A_FAILED_READ_IS_PARKED: &str = r#"
mkdir data; head -c 100K /dev/urandom >data/f; chmod -R a+rX data; fb fs import demo $U/data/ /replaced; head -c 90K /dev/urandom >data/f
echo 'import mmap, sys; print(len(mmap.mmap((f := open(sys.argv[1])).fileno(), 0, prot=mmap.PROT_READ)[:]))' >map.py
for reader in cat "python3 $D/map.py"; do
j=$(submit alice <<END
#FOREBAY scratch
#FOREBAY out work: $U/out/
$reader $M/replaced/f | wc -c >\$FOREBAY_WORK/bytes
forebay job out work:bytes $U/early/ --async
END
)
completes $j; refused E-OUT-INCOMPLETE forebay job wait $j --for out; test ! -e out/bytes -a ! -e early/bytes; forebay job discard $j
done
"#;

const A_STEP_STARTS_WHERE_THE_SCRIPT_IS: &str = r#"
j=$(submit alice --export=NONE <<END
#FOREBAY opt chdir=yes
#FOREBAY scratch
#FOREBAY out work:run/ $U/out/
mkdir run; cd run; $(command -v srun) --export=NONE /bin/sh -c 'echo 42 >result'
END
)
delivers $j; same "$(<out/result)" 42
"#;

const A_LATER_DEPENDENCY_WAITS_FOR_THE_DELIVERY: &str = r#"
as_user alice sh -c 'mkdir out; echo old >out/f'
a=$(printf '#FOREBAY scratch\n#FOREBAY out work: %s\necho new >$FOREBAY_WORK/f; until [ -e go ]; do sleep 1; done\n' $U/out/ | submit alice)
b=$(echo 'cat out/f' | submit alice --begin=now+1hour)
as_user alice scontrol update job=$b dependency=afterok:$a starttime=now; shows $b $a
touch go; reaches $a PARKED; same "$(state $b)" PENDING
c=$(echo 'cat out/f' | submit alice --begin=now+1hour -a 0-1); as_user alice scontrol update job=$c dependency=afterok:$a starttime=now
shows ${c}_0 'parked outputs'; shows ${c}_1 'parked outputs'
refused E-OUT as_user alice forebay job redirect $a file:///nowhere/
refused 'at most 2d' as_user alice forebay job keep $a --for 3d
rm out/f; as_user alice forebay job retry $a; completes $b; same "$(<$b.log)" new; completes $c; same "$(<$c.log)" new
"#;

#[test]
fn every_kind_of_delivery_follows_the_same_rules() {
    let site_toml = "[workspace]\nmax_extensions = 1\n[job_keep]\nmax = \"2d\"\n".into();
    let at = Workflows::start(&SiteSettings { site_toml, ..SiteSettings::default() });
    let _store = at.attach_store();
    at.lab.expect_logged(&["unread/data/f has changed since it was imported"]);

    at.run_all(&[
        ("failed", A_FAILED_PERIODIC_COPY_SHOWS),
        ("excluded", AN_EXCLUDED_FILE_MAY_CHANGE),
        ("half", A_HALF_WRITTEN_FILE_REPLACES_NO_WHOLE_ONE),
        ("mixture", NO_MARKER_STANDS_BESIDE_A_MIXTURE),
        ("cut", A_CUT_FILE_IS_NOT_DELIVERED),
        ("parked", A_PARKED_COPY_IS_NEITHER_LOST_NOR_PUT_OVER_A_NEWER_ONE),
        ("replaces", A_FAILED_JOB_REPLACES_NO_COPY_WITH_A_CUT_FILE),
        ("smaller", A_FAILED_JOB_REPLACES_NO_SAVE_WITH_A_SMALLER_ONE),
        ("nested", A_NESTED_DELIVERY_WITHDRAWS_THE_OTHERS_MARKER),
        ("links", LINKS_WORK_OR_ARE_REPORTED),
        ("earlier", EARLIER_COPIES_NEITHER_BLOCK_NOR_PASS_UNSEEN),
        ("unread", THE_RESULT_OF_A_FAILED_READ_IS_PARKED),
        ("step", A_STEP_STARTS_WHERE_THE_SCRIPT_IS),
        ("dependency", A_LATER_DEPENDENCY_WAITS_FOR_THE_DELIVERY),
        ("workspace", workspaces::STAGES_IN_AND_OUT_AND_IS_ARCHIVED),
    ]);
}
