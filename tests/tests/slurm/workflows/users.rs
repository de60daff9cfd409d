//! What users do without the cluster key, and what they are refused.

use forebay_tests::node::own_program;
use forebay_tests::paths::{DISK, SHARED};
use forebay_tests::{Daemon, SiteSettings, script};

use super::{DEADLINE, Workflows};

const SALLOCS_SHELL_HAS_THE_VARIABLES_AND_ADDS_AN_INPUT: &str = r#"
mkdir data more; echo hello >data/f; echo again >more/f; echo left >more/skip; install -d -m 700 -o bob private
echo secret >private/f
cat >line.sh <<END
#!/bin/bash -e
srun cat \$FOREBAY_IN_DATA/f >got
if forebay job in $U/absent/ 2>>refusals || forebay job in $U/private/ 2>>refusals; then exit 1; fi
if forebay job in $U/more/ as=data 2>>refusals; then exit 1; fi
added=\$(forebay job in $U/more/ exclude=skip); srun cat \$added/f >>got; srun ls \$added/ >>got
eval "\$(forebay job env)"; srun cat \$FOREBAY_IN_MORE/f >>got
echo \$SLURM_JOB_ID >id; until [ -e end ]; do sleep 0.5; done
END
as_user alice salloc --forebay="in $U/data/" bash -e line.sh >salloc.log 2>&1 & shell=$!
has_ended() { test -s id || ! kill -0 $shell; }
within 200 has_ended; test -s id || fail "$(cat salloc.log refusals)"
j=$(<id); same "$(xargs <got)" 'hello again f again'
for code in E-IN-404 E-IN-403 'another input data'; do says "$code" cat refusals; done
refused E-JOB-UNKNOWN as_user bob forebay job env $j; refused E-JOB-UNKNOWN as_user bob forebay job in $U/more/ as=b --job $j
says "^(job )?$j " as_user alice forebay status; same "$(as_user bob forebay --json status | grep -c "\"job\": \?$j\b")" 0
touch end; wait $shell; forebay job wait $j --for out --timeout 100 >/dev/null
refused E-JOB-IDLE as_user alice forebay job in $U/more/ as=late --job $j
"#;

const A_JOB_WITHOUT_DIRECTIVES_ADDS_AN_INPUT: &str = r#"
mkdir set huge; echo hello >set/f; truncate -s 1G huge/f
j=$(printf 'cat $(forebay job in %s)/f\nforebay job in %s || true\n' $U/set/ $U/huge/ | submit bob)
completes $j; says '^hello' cat $j.log; says 'E-IN-(QUOTA|SIZE)' cat $j.log
"#;

const USERS_RECALL_AND_EVICT_THEIR_OWN_FILES: &str = r#"
own() { as_user $1 forebay --json fs $2 demo "${@:3}"; }
moves() { says "\"moved_bytes\": ?$1\\b" own "${@:2}"; }
noise kept 1M; install -d -m 1777 $M/own; install -d -m 700 -o bob $M/own/closed
for user in alice bob; do install -m 644 -o $user kept $M/own/$user; done; install -o alice kept $M/own/closed/alices
sync -f $M/own; ln -s bob $M/own/link
# Only the caller's file in the open directory moves.
moves 1048576 alice evict $M/own; moves 0 bob recall /own/bob; says '"others_files": ?1\b' own alice evict /own
moves 0 bob recall /own; moves 1048576 alice recall /own/alice; cmp kept $M/own/alice
for verb in recall evict; do
    for path in /own/bob /own/closed /own/closed/alices; do refused E-ACCESS-DENIED own alice $verb $path; done
    for path in / /.forebay/datasets; do refused E-DIR-VALUE own alice $verb $path; done
    for path in /own/link /own/absent; do refused E-IN-404 own alice $verb $path; done
done
refused 'leave out --tier' own alice evict /own --tier cold
mkdir huge; truncate -s 1G huge/f; fb fs import demo $U/huge/ /own/huge; chown -R alice $M/own/huge; sync -f $M/own
refused E-IN-QUOTA own alice recall /own/huge; rm -r $M/own/huge
says '^health +ok' as_user bob forebay status; refused 'cluster key' as_user bob forebay top --once --by host
"#;

const A_REPORT_SPLITS_THE_TIME_AND_USAGE_HAS_NAMES: &str = r#"
noise set/f 1M
j=$(submit alice -J census <<END
#FOREBAY in $U/set/
#FOREBAY scratch
cd \$FOREBAY_WORK; for n in \$(seq 20); do echo \$n >\$n; sync \$n; mv \$n \$n.done; done
touch $D/written; until [ -e $D/end ]; do sleep 0.5; done
END
)
appears written; within 60 says "^$j +alice" as_user alice forebay top --once
if says alice as_user bob forebay top --once --by user; then false; fi
usage=$(forebay fs usage demo); says "job $j \(census\)" echo "$usage"; says "dataset $U/set" echo "$usage"
if says "census|job $j " as_user bob forebay fs usage demo; then false; fi
touch end; delivers $j; within 60 says 'waited .* rename [0-9.]+s \(20\)' as_user alice forebay job report $j
says 'waited .* fsync ' as_user alice forebay job report $j; refused E-JOB-UNKNOWN as_user bob forebay job report $j
"#;

const WORKSPACE_IN_UPDATES_ITS_COPY: &str = r#"
ws() { as_user alice forebay workspace "$@"; }
inode() { stat -c %i $w/set/$1; }
noise set/sub/same 1M; for name in changed edited both gone core.tmp; do echo 1 >set/$name; done
ln set/sub/same set/hard; truncate -s 64M set/holes; echo end >>set/holes
w=$(ws create copy --size 8MiB); copy() { ws in copy $U/set/ --exclude '*.tmp' "$@"; }
copy; diff -r -x core.tmp set $w/set; test ! -e $w/set/core.tmp; same $(inode hard) $(inode sub/same)
(($(stat -c %b $w/set/holes) < 1024)); before=$(inode hard)
echo 22 >set/changed; echo 2 >set/sub/new; rm set/gone; as_user alice sh -c "echo mine | tee $w/set/edited >$w/set/own"
copy; within 10 cmp set/changed $w/set/changed; cmp set/sub/new $w/set/sub/new; same $(inode hard) $before
same "$(cat $w/set/{edited,own,gone} | xargs)" 'mine mine 1'
copy --delete; within 10 test ! -e $w/set/gone; test -e $w/set/own
echo 22 >set/both; echo 333 >set/changed; as_user alice sh -c "echo mine >$w/set/both"
refused 'E-WS-EXISTS.*set/both|set/both.*E-WS-EXISTS' copy; same "$(cat $w/set/{both,changed} | xargs)" 'mine 22'
copy --overwrite; within 10 diff -r -x core.tmp -x own set $w/set
noise set/large 16M; refused E-IN-SIZE copy; test ! -e $w/set/large; rm set/large
# A reader cannot update the copy, and a writer cannot reach through a symlink.
ws share copy --user bob; refused E-WS-403 as_user bob forebay workspace in copy $U/set/ --owner alice
install -d -m 700 -o bob $M/bobs; as_user alice ln -s $M/bobs $w/out
refused E-WS-EXISTS ws in copy $U/set/ --path out --overwrite; same "$(ls $M/bobs)" ''
"#;

/// `$API` is the daemon's URL, and `$T/USER.token` has each user's token.
const A_TOKEN_ACTS_AS_ITS_USER: &str = r#"
# api USER STATUS METHOD PATH [BODY]
api() {
    local status=$(curl -sS --cacert $T/admin.crt -o reply -w '%{http_code}' -H "Authorization: Bearer $(<$T/$1.token)" \
        -X $3 "$API/api/v1/$4" ${5:+--data-binary "$5"})
    [[ $status =~ $2 ]] || fail "$*: $status $(<reply)"
}
noise set/f 1M; install -d -m 700 -o bob private; echo secret >private/f
api alice 200 POST datasets/prefetch "{\"url\":\"$U/set/\",\"wait\":true}"; says "$U/set" as_user alice forebay dataset list
api alice 4.. POST datasets/prefetch "{\"url\":\"$U/private/\",\"wait\":true}"; says "denied" cat reply
api alice 200 POST workspaces '{"name":"portal","size":"8MiB"}'; api alice 200 POST workspaces/portal/in "{\"url\":\"$U/set/\"}"
w=$M/workspace/alice/portal; cmp set/f $w/set/f; same $(stat -c %U $w/set/f) alice
api alice 200 POST filesystems/demo/evict "{\"path\":\"$w\"}"; api bob 403 POST filesystems/demo/recall "{\"path\":\"$w\"}"
api bob 200 GET workspaces; if says portal cat reply; then false; fi
api bob 4.. DELETE 'workspaces/portal?owner=alice'; says E-WS-40 cat reply
j=$(printf '#FOREBAY out out: %s\necho done >$FOREBAY_OUT/r\n' $U/out/ | submit alice); reaches $j '.*'
api alice 200 GET "jobs/$j/wait?for=out&timeout=200"; same "$(<out/r)" done
for path in jobs/$j jobs/$j/report jobs/$j/wait; do api bob 40[04] GET $path; says 'is not known' cat reply; done
for path in status events jobs/io filesystems credentials filesystems/other/usage; do api alice 403 GET $path; done
api alice 403 POST filesystems '{"name":"mine"}'
"#;

#[test]
fn users_work_without_the_cluster_key_and_reach_nothing_of_others() {
    let site_toml = format!(
        "[admin]\nlisten = '0.0.0.0:9443'\ncertificate = '{SHARED}/admin.crt'\nkey = '{DISK}/admin.key'\n\
         tokens = '{DISK}/tokens.json'\nstate = '{DISK}/admin'\n"
    );
    let at = Workflows::start(&SiteSettings { site_toml, ..SiteSettings::default() });
    let controller = at.lab.node("ctl");
    let prepare = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout {DISK}/admin.key \
            -out $T/admin.crt -subj /CN=lab -addext subjectAltName=IP:{}
        for user in alice bob; do forebay admin token create $user --user $user >$T/$user.token; done
        for user in root absent; do refused 'name an ordinary user' forebay admin token create $user --user $user; done",
        controller.address()
    );
    script::run(&at.cluster, &controller, &prepare, DEADLINE).unwrap();
    let serve =
        Daemon::start(&controller, "forebay-admin", |node| Ok(own_program(node, "forebay")?.args(["admin", "serve"])));
    let daemon = serve.unwrap();
    daemon.wait_log("serving ", DEADLINE).unwrap();

    at.run_all(&[
        ("salloc", SALLOCS_SHELL_HAS_THE_VARIABLES_AND_ADDS_AN_INPUT),
        ("plain", A_JOB_WITHOUT_DIRECTIVES_ADDS_AN_INPUT),
        ("own", USERS_RECALL_AND_EVICT_THEIR_OWN_FILES),
        ("report", A_REPORT_SPLITS_THE_TIME_AND_USAGE_HAS_NAMES),
        ("update", WORKSPACE_IN_UPDATES_ITS_COPY),
        ("token", &format!("API=https://{}:9443\n{A_TOKEN_ACTS_AS_ITS_USER}", controller.address())),
    ]);
}
