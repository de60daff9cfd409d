//! The cases of `forebay workspace`.

pub const SHARED_BETWEEN_JOBS_AND_USERS: &str = r#"
alice() { as_user alice forebay workspace "$@"; }
early=$(printf '#FOREBAY use workspace=run-1\necho kept >$FOREBAY_WS_RUN_1/f\n' | submit alice); shows $early E-WS-404
w=$(alice create run-1 --size 8MiB); same $w $M/workspace/alice/run-1
refused E-WS-EXISTS alice create run-1 --size 1G; refused E-WS-NAME alice create ../up --size 1G
refused E-WS-LIMIT alice create long --size 1G --lifetime 91d
as_user alice forebay job retry $early; completes $early
refused 'quota' as_user alice dd if=/dev/urandom of=$w/large bs=1M count=100 conv=fsync; rm $w/large
# The bytes that fitted outlast a child process and the end of another job on the node.
refused 'quota' as_user alice python3 -c "import os, subprocess
file = os.open('$w/open', os.O_WRONLY | os.O_CREAT); fitted = os.write(file, os.urandom(9 << 20))
job = subprocess.getoutput('sbatch --parsable -w n1 -o /dev/null --forebay=scratch --wrap true')
subprocess.run(['forebay', 'job', 'wait', job, '--for', 'out'], check=True); os.fsync(file)
assert os.fstat(file).st_size == fitted
for _ in range(3): os.write(file, os.urandom(1 << 20))"
rm $w/open
refused denied as_user bob cat $w/f; refused E-WS-403 as_user bob forebay workspace delete run-1 --owner alice
as_user alice install -m 600 $w/f $w/secret
alice share run-1 --user bob; refused denied as_user bob cat $w/secret; says run-1 as_user bob forebay workspace list
writer=$(printf '#FOREBAY use workspace=run-1 owner=alice\ntouch $FOREBAY_WS_RUN_1/bobs\n' | submit bob)
reader=$(printf '#FOREBAY use workspace=run-1 owner=alice mode=ro\ncat $FOREBAY_WS_RUN_1/f\n' | submit bob)
completes $reader; same "$(<$reader.log)" kept; shows $writer E-WS-403
alice share run-1 --user bob --write; as_user bob forebay job retry $writer; completes $writer
as_user alice sh -c "echo too >>$w/bobs"
alice share run-1 --user bob --remove; within 10 says denied as_user bob ls $w
as_user alice chmod o+rx $w; if says @everyone alice list; then false; fi
alice create second --size 1M; refused E-WS-LIMIT alice create third --size 1M
within 60 alice delete run-1 --purge; alice create third --size 1M; test ! -e $w
"#;

pub const EXPIRES_AND_IS_RESTORED: &str = r#"
bob() { as_user bob forebay workspace "$@"; }
w=$(bob create short --size 1G); as_user bob sh -c "echo kept >$w/f" || { namei -l $w >&2; false; }
bob delete short; within 10 test ! -e $w; refused E-WS-EXPIRED bob create short --size 1G
bob restore short --lifetime 10s
within 60 says 'short of bob has expired' fb events; says 'short of bob expires in' fb events
within 10 test ! -e $w; says expired bob list
bob restore short --lifetime 1h; bob extend short --lifetime 2d; bob extend short --size 2G
says '2.00 GiB +expires in (2 days|47 h)' bob list; same "$(as_user bob cat $w/f)" kept
"#;

pub const STAGES_IN_AND_OUT_AND_IS_ARCHIVED: &str = r#"
team() { as_user alice forebay workspace "$@" --owner @alice; }
noise set/sub/f 2M; install -d -m 700 -o bob private; echo secret >private/f
w=$(team create data --size 16MiB --lifetime 1d); refused E-WS-403 as_user bob forebay workspace delete data --owner @alice
team in data $U/set/; mv set moved; diff -r moved $w/set; refused E-IN-403 team in data $U/private/
team out data $U/copy/ --path set; cmp moved/sub/f copy/sub/f; same "$(stat -c %a $w/set/sub{,/f} | xargs)" '2775 664'
as_user alice sh -c "mkdir -p $w/other/sub; echo x >$w/other/sub/f"; refused E-OUT-EXISTS team out data $U/copy/ --path other
j=$(printf '#FOREBAY use workspace=data group=alice\n#FOREBAY out data:set/ %s\necho new >$FOREBAY_WS_DATA/set/g\n' $U/out/ | submit alice)
delivers $j; same "$(<out/g)" new
refused denied setpriv --reuid alice --regid bob --clear-groups ls $w
team share data --user bob; as_user bob cmp moved/sub/f $w/set/sub/f
within 30 says 'warning: workspace data holds .* more than its size of 1.00 MiB' team extend data --size 1MiB
same "$(team extend data --size 16MiB 2>&1 >/dev/null)" ''
says ' bob:ro,@alice:rw ' team extend data --lifetime 2d; refused E-WS-LIMIT team extend data --lifetime 3d
team archive data $U/archive/; within 60 team delete data; appears archive/_FOREBAY_SUCCESS; cmp moved/sub/f archive/set/sub/f
"#;

/// The site's `MailProg` is `$T/mailer`, which does not exist yet.
pub const PURGE_WAITS_FOR_ITS_MAIL_AND_SPARES_WORKSPACES: &str = r#"
own() { as_user $1 forebay fs "${@:2}"; }
install -d -m 1777 $M/purged $M/undelivered
for user in alice bob; do as_user $user sh -c "umask 077; mkdir $M/purged/$user; echo $user >$M/purged/$user/f"; done
w=$(as_user bob forebay workspace create spared --size 1M); as_user bob sh -c "echo kept >$w/f"
says '^alice +1 ' own alice usage demo --path $M/purged; if says bob own alice usage demo --path /purged; then false; fi
refused denied own alice usage demo --path /purged/bob
# A path rule cannot export this directory, because its destination is taken.
as_user bob sh -c "mkdir $M/undelivered/d; echo result >$M/undelivered/d/f; echo other >f"
j=$(echo true | submit bob); within 100 says E-OUT-RULE forebay job status $j
fb fs purge set demo --path /purged --path /undelivered --path /workspace --after 6s --notice 3s --grace 1h
within 60 says 'its mails cannot be sent' fb events; says 'mails to 2 users' fb fs purge show demo
says 'not mailed yet +/purged/alice/f' own alice purge due demo; says '^1 files' own alice purge due demo
# A program that does nothing is no better, and a workspace's removal waits too.
ln -s /bin/true $T/mailer; within 30 says 'does not read the text' fb alerts
lapsed=$(as_user bob forebay workspace create lapsed --size 1M --lifetime 3s); within 30 test ! -e $lapsed
sleep 8; says lapsed as_user bob forebay workspace list; test -e $M/purged/alice/f; rm $T/mailer
printf '#!/bin/sh\n{ echo "$2 to $3"; cat; } >>%s/mail\n' $T | install /dev/stdin $T/mailer
within 90 says '1 unused files were purged.* to alice' cat $T/mail; says 'will be purged in .* to alice' cat $T/mail
within 60 says /purged/bob/f own bob purge list demo; fb fs purge clear demo
refused 'no purged file' own alice purge restore demo /purged/bob; refused 'not permitted' own alice purge list demo --user bob
own alice purge restore demo $M/purged/alice; same "$(as_user alice cat $M/purged/alice/f) $(<$w/f)" 'alice kept'
test ! -e $M/purged/bob/f -a -e $M/undelivered/d/f
is_removed() { ! says lapsed as_user bob forebay workspace list; }
within 60 is_removed; says 'lapsed of bob has expired to bob' cat $T/mail
"#;
