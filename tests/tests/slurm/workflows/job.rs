//! What a running job can do with its inputs and its scratch.

use forebay_tests::SiteSettings;

use super::{Workflows, workspaces};

/// LMDB opens its lock file for writing, and goes on without it only after `EROFS`.
const INPUTS_BEHAVE_LIKE_DIRECTORIES: &str = r#"
for set in few many; do mkdir -p $set/run; echo a=1 >$set/run/settings; done
touch few/{1..3}.jpg many/{1..300}.jpg; echo one >single
for chmod in yes no; do
j=$(submit alice <<END
#FOREBAY opt chmod=$chmod
#FOREBAY in $U/few/
#FOREBAY in $U/many/
#FOREBAY in $U/single
#FOREBAY scratch
for set in "\$FOREBAY_IN_FEW" "\$FOREBAY_IN_MANY"; do
    find "\$set" -name '*.jpg' | wc -l
    for file in 1.jpg lock.mdb; do (: <>"\$set/\$file") 2>&1 | grep -q 'Read-only file system'; done
    cd \$FOREBAY_WORK; cp -r "\$set" copy; echo b=2 >>copy/run/settings; touch copy/run/log; rm -r copy
done
find "\$FOREBAY_IN_SINGLE" -type f -exec cat {} +
END
)
completes $j; same "$(xargs <$j.log)" '3 300 one'
done
"#;

/// Only the second script has the word `chmod`. Both nodes have cached the file and its mode before it runs.
const SECOND_SCRIPT_MAKES_A_LARGE_INPUT_EXECUTABLE: &str = r#"
mkdir set; touch set/{1..300}.c; printf '#!/bin/sh\necho ran\n' >set/tool; chmod 644 set/*
echo 'chmod -R u+w .; chmod 0 1.c; chmod 777 2.c; chmod +x tool' >build.sh
j=$(submit alice -N2 <<END
#FOREBAY in $U/set/
cd \$FOREBAY_IN_SET; srun sh -ec 'cat tool >/dev/null; test ! -x tool'
sh -e $D/build.sh
srun sh -ec './tool; cat 1.c; test -z "\$(find . -perm /027)"'
END
)
completes $j; same "$(xargs <$j.log)" 'ran ran'; same "$(stat -c %a set/tool)" 644
j=$(submit bob <<END
#FOREBAY in $U/set/
test -r \$FOREBAY_IN_SET/tool; test ! -x \$FOREBAY_IN_SET/tool
END
)
completes $j
"#;

const CHMOD_NO_SELECTS_THE_READ_ONLY_MOUNT: &str = r#"
mkdir set; echo data >set/file
j=$(submit alice <<END
#FOREBAY in $U/set/
#FOREBAY in $U/set/ as=own mode=cow
#FOREBAY opt chmod=no
echo \$FOREBAY_IN_SET; cat \$FOREBAY_IN_SET/file
chmod +x \$FOREBAY_IN_SET/file 2>&1 | grep -q 'Read-only file system'
chmod +x \$FOREBAY_IN_OWN/file; test -x \$FOREBAY_IN_OWN/file; test ! -x \$FOREBAY_IN_SET/file
END
)
completes $j; same "$(xargs <$j.log)" "/mnt/forebay-datasets/ro/.forebay/inputs/$(version_of $j)/set data"
"#;

const COW_INPUT_IS_PRIVATE_AND_WRITABLE: &str = r#"
noise ref/genome 20M; noise ref/sub/small 10K; ln -s genome ref/link
j=$(submit alice <<END
#FOREBAY in $U/ref/ as=own mode=cow
#FOREBAY in $U/ref/ as=frozen
#FOREBAY in $U/ref/genome as=file mode=cow
diff -r $D/ref \$FOREBAY_IN_OWN; cmp \$FOREBAY_IN_FILE $D/ref/genome
cd \$FOREBAY_IN_OWN; echo index >genome.fai; echo index >\$FOREBAY_IN_FILE.fai; rm sub/small
printf edit | dd of=genome bs=1 seek=5000000 conv=notrunc,fsync status=none
test "\$(cmp -l genome $D/ref/genome | wc -l)" -le 4; ! cmp -s genome $D/ref/genome || false
diff -r $D/ref \$FOREBAY_IN_FROZEN
END
)
completes $j
"#;

const TMPDIR_AND_CHDIR: &str = r#"
j=$(submit alice -N2 <<END
#FOREBAY scratch
#FOREBAY opt tmpdir=yes chdir=yes
#FOREBAY out work: $U/out/
test \$PWD = \$FOREBAY_WORK; echo result >result; test \$(TMPDIR=/var/tmp srun -N1 printenv TMPDIR) = /var/tmp
sbatch --test-only --wrap true 2>&1 | grep -q W-JOB-CHDIR
test -z "\$(sbatch --test-only --chdir="\$SLURM_SUBMIT_DIR" --wrap true 2>&1 | grep W-JOB-CHDIR)"
srun sh -c 'mktemp; pwd -P' | sed "s,\$FOREBAY_WORK,WORK,; s,/tmp\.[^/]*\$,," | sort
END
)
delivers $j; same "$(xargs <$j.log)" 'WORK WORK WORK/tmp/n1 WORK/tmp/n2'; same "$(ls out | grep -v ^_)" result
"#;

/// Neither job reads its input. Root looks at the page cache, which Linux hides from those who cannot write a file.
const WARM_INPUT_IS_CACHED_WITHOUT_A_READ: &str = r#"
# The KiB that have entered the cache. A kernel may evict them at any time; cachestat(2) of Linux 6.5 still counts those.
cached() {
    python3 - $(<$warm.path)/* <<END || fincore -bno RES $(<$warm.path)/* | awk '{ sum += $1 } END { print sum / 1024 }'
import ctypes, mmap, sys
pages, libc, whole, counts = 0, ctypes.CDLL(None), bytes(16), (ctypes.c_uint64 * 5)()
for path in sys.argv[1:]:
    with open(path) as file:
        if libc.syscall(451, file.fileno(), whole, counts, 0):
            sys.exit(1)
    pages += counts[0] + counts[3]
print(pages * mmap.PAGESIZE // 1024)
END
}
for warm in yes no; do
    mkdir $warm; head -c 2400K /dev/urandom | split -b 8K - $warm/; noise $warm/large 4M
    submit alice -w n1 >$warm.job <<END
#FOREBAY in $U/$warm/ as=data
#FOREBAY opt warm=$warm
test -z "\$FOREBAY_OPT_WARM"; echo \$FOREBAY_IN_DATA >$D/$warm.new; mv $D/$warm.{new,path}
until test -e $D/$warm.seen; do sleep 0.5; done
END
    appears $warm.path
    if [ $warm = yes ]; then within 100 says '^6496$' cached; diff -r yes $(<yes.path); else same "$(cached)" 0; fi
    touch $warm.seen; completes $(<$warm.job)
done
"#;

const JOB_OUT_DELIVERS_THE_FILES_AS_THEY_WERE: &str = r#"
noise first 20M; as_user alice sh -c 'mkdir taken; echo theirs >taken/model'
j=$(submit alice <<END
#FOREBAY scratch
cd \$FOREBAY_WORK; mkdir ckpt; cp $D/first ckpt/model; echo 1 >ckpt/step
forebay job out ckpt $U/one/ --async
echo second | dd of=ckpt/model conv=notrunc status=none; echo 2 >ckpt/step
forebay job out ckpt $U/latest/; test \$(<$D/latest/step) = 2
echo 3 >ckpt/step
forebay job out work:ckpt/ $U/latest/; test \$(<$D/latest/step) = 3; cmp ckpt/model $D/latest/model
forebay job out ckpt $U/taken/ 2>&1 | grep E-OUT-EXISTS
forebay job out ckpt $U/taken/ --overwrite
forebay job out /etc/hostname $U/outside 2>&1 | grep 'not in the job'
END
)
delivers $j; cmp first one/model; same "$(cat one/step taken/step | xargs)" '1 3'
refused 'job' as_user bob forebay job out work: $U/stolen/ --job $j
"#;

const EVERY_REPEATS_THE_DELIVERY: &str = r#"
j=$(submit alice <<END
#FOREBAY scratch
#FOREBAY out work:ckpt/ $U/ckpt/ every=2s
mkdir \$FOREBAY_WORK/ckpt
for step in 1 2; do
    echo \$step >\$FOREBAY_WORK/ckpt/step
    timeout 150 sh -c "until grep -qs \$step $D/ckpt/step; do sleep 1; done"
done
echo last >\$FOREBAY_WORK/ckpt/step
END
)
delivers $j; same "$(<ckpt/step)" last; same "$(ls ckpt | wc -l)" 3
"#;

/// The script ignores that its write fails.
const TRUNCATED_RESULT_IS_PARKED: &str = r#"
j=$(submit alice <<END
#FOREBAY scratch capacity=2M
#FOREBAY out work: $U/out/
printf '%3000000s' '' >\$FOREBAY_WORK/result || true
END
)
completes $j; refused E-OUT-INCOMPLETE forebay job wait $j --for out; test ! -e out/_FOREBAY_SUCCESS
as_user alice forebay job retry $j; delivers $j
"#;

/// The second job meets a node that may not have learned of its quota yet. 200 MiB is more than such a node can write:
/// 64 MiB beyond the quota on each of the two shards.
const RESULT_OF_A_FAILED_WRITE_IS_PARKED: &str = r#"
for out in first second; do
j=$(submit alice -w n1 <<END
#FOREBAY scratch capacity=2M
#FOREBAY out work: $U/$out/
head -c 200M /dev/urandom >\$FOREBAY_WORK/result || true
END
)
completes $j; says 'error writing.*quota exceeded' cat $j.log
refused E-OUT-INCOMPLETE forebay job wait $j --for out; test ! -e $out/_FOREBAY_SUCCESS
done
as_user alice forebay job retry $j; delivers $j; test $(stat -c %s second/result) -le $((130 << 20))
"#;

/// None of these commands is refused in `write`: `cp` calls `copy_file_range`.
const RESULT_OF_ANY_REFUSED_CALL_IS_PARKED: &str = r#"
# ignores NAME COMMAND: runs a job that goes on after the command is refused, and asks for a copy of its result.
ignores() {
    j=$(submit alice -w n1 <<END
#FOREBAY scratch capacity=8M
#FOREBAY out work:result/ $U/$1/
cd \$FOREBAY_WORK
# A shard learns of a new quota within a second, and until then refuses nothing.
while truncate -s 20M probe; fallocate --keep-size -l 20M probe 2>/dev/null; do : >probe; sleep 0.2; done
mkdir result; head -c 6M /dev/urandom >model; sync model; : >result/model
$2 || forebay job out result/model $U/$1-copy/ || true
END
    )
    completes $j; says 'quota exceeded' cat $j.log
}
is_parked() { refused E-OUT-INCOMPLETE forebay job wait $j --for out; test ! -e $1/_FOREBAY_SUCCESS; }
ignores copy 'cp model result/model'; is_parked copy; says 'is cut short' cat $j.log
ignores allocate 'fallocate -l 100M result/model'; is_parked allocate; says 'is cut short' cat $j.log
install -d -o alice $M/few-files; fb fs quota set demo --path /few-files --hard-files 5
within 30 says 'quota exceeded' as_user alice sh -c "mktemp -p $M/few-files"
ignores create "touch $M/few-files/{1..20}"; is_parked create
ignores directory "mkdir $M/few-files/d{1..20}"; is_parked directory
# A failed reservation leaves every file as the program meant it.
ignores reserve 'truncate -s 20M result/model; fallocate --keep-size -l 20M result/model'
delivers $j; test -e reserve-copy/model
"#;

const SELFTEST_CHECKS_EVERY_NODE_AND_CLEANS_UP: &str = r#"
mkdir place
forebay selftest $U/place --nodes 2 --size 8MiB >said
same "$(grep -cE '^n[12] .*/s .*/s +tcp' said)" 2
grep '^RDMA is not used by n1' said
refused 'partition' forebay selftest $U/place -- --partition none
forebay selftest $U/place -- --begin now+4minutes 2>said &
within 60 says 'forebay-selftest.*READY' forebay job status
kill $!; if wait $!; then fail 'an interrupted test has passed'; fi
grep interrupted said
same "$(squeue -h -n forebay-selftest -t pending)" ''
has_no_dataset() { ! says forebay-selftest forebay dataset list; }; within 60 has_no_dataset
same "$(ls -A place)" ''
"#;

const USERS_MANAGE_THEIR_OWN_S3_KEYS: &str = r#"
id=$(as_user alice forebay s3 key create --bucket data/run7/ | sed -n s/AWS_ACCESS_KEY_ID=//p)
says "$id +alice +root +data/run7/ +read-write +2" fb s3 key list; says $id as_user alice forebay s3 key list
says 'no key yet' as_user bob forebay s3 key list; refused 'you have no S3 key' as_user bob forebay s3 key revoke $id
refused 'at most 30d' as_user alice forebay s3 key create --expires 31d; refused key as_user bob forebay s3 key create --user alice
as_user alice forebay s3 key revoke $id; says 'no key yet' fb s3 key list
for _ in {1..8}; do as_user bob forebay s3 key create >/dev/null; done; refused 'you have 8 keys' as_user bob forebay s3 key create
"#;

#[test]
fn jobs_chmod_their_inputs_and_are_parked_after_a_failed_write() {
    let at = Workflows::start(&SiteSettings::default());

    at.run_all(&[
        ("executable", SECOND_SCRIPT_MAKES_A_LARGE_INPUT_EXECUTABLE),
        ("read-only", CHMOD_NO_SELECTS_THE_READ_ONLY_MOUNT),
        ("quota", RESULT_OF_A_FAILED_WRITE_IS_PARKED),
        ("refused", RESULT_OF_ANY_REFUSED_CALL_IS_PARKED),
        ("selftest", SELFTEST_CHECKS_EVERY_NODE_AND_CLEANS_UP),
    ]);
}

#[test]
fn purge_mails_the_owners_who_can_restore_their_own_files() {
    let slurm_conf = format!("MailProg={}/mailer\n", forebay_tests::paths::SHARED);
    let site_toml = format!(
        "[workspace]\ngrace = \"4s\"\n[[path_rule]]\npath = \"/undelivered/d\"\nexport = \"file://{}/purge/\"\n",
        forebay_tests::paths::COLD
    );
    let at = Workflows::start(&SiteSettings { slurm_conf, site_toml, ..SiteSettings::default() });
    at.lab.expect_logged(&["its mails cannot be sent", "path rule failed"]);
    at.run("purge", workspaces::PURGE_WAITS_FOR_ITS_MAIL_AND_SPARES_WORKSPACES);
}

#[test]
fn jobs_use_inputs_scratch_and_workspaces_as_ordinary_directories() {
    let site_toml = "[workspace]\nper_user = 2\nremind = \"4s\"\ngrace = \"1h\"\n[s3]\nuser_keys = \"30d\"\n".into();
    let at = Workflows::start(&SiteSettings { site_toml, ..SiteSettings::default() });

    at.run_all(&[
        ("keys", USERS_MANAGE_THEIR_OWN_S3_KEYS),
        ("inputs", INPUTS_BEHAVE_LIKE_DIRECTORIES),
        ("cow", COW_INPUT_IS_PRIVATE_AND_WRITABLE),
        ("tmpdir", TMPDIR_AND_CHDIR),
        ("warm", WARM_INPUT_IS_CACHED_WITHOUT_A_READ),
        ("out", JOB_OUT_DELIVERS_THE_FILES_AS_THEY_WERE),
        ("every", EVERY_REPEATS_THE_DELIVERY),
        ("truncated", TRUNCATED_RESULT_IS_PARKED),
        ("shared", workspaces::SHARED_BETWEEN_JOBS_AND_USERS),
        ("expiry", workspaces::EXPIRES_AND_IS_RESTORED),
    ]);
}
