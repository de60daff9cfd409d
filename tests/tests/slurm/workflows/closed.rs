//! What users cannot reach of each other at a site that has set nothing.

use forebay_tests::SiteSettings;
use forebay_tests::site::SITE_FILE;

use super::Workflows;

const EACH_USER_HAS_A_PREFIX: &str = r#"
S=s3://org-out; A=$S/users/alice; B=$S/users/bob; LINE='\[shared_tier."s3://org-out"\]'
a=$(submit alice <<END
#FOREBAY scratch
#FOREBAY out work:r/ $A/r/
umask 077; mkdir \$FOREBAY_WORK/r; echo alice-only >\$FOREBAY_WORK/r/result
END
)
bob() { as_user bob forebay "$@"; }
for line in "in $A/r/" "in $S/" "out work: $A/r/ conflict=overwrite" "out work: $B" "checkpoint work:c/ $A/c/ every=1h"; do
    printf '#!/bin/bash\n#FOREBAY scratch\n#FOREBAY %s\ntrue\n' "$line" >job.sh; j=$(submit bob <job.sh)
    refused "$LINE" bob job check job.sh; refused 'E-(IN|OUT)-403' bob job wait $j --timeout 100; scancel $j
done
delivers $a
w=$(bob workspace create closed --size 8M); as_user bob sh -c "mkdir $w/r; echo from-bob >$w/r/result"
refused "$LINE" bob workspace in closed $A/r/ --path stolen
refused "$LINE" bob workspace out closed $A/r/ --path r --overwrite
refused "$LINE" bob workspace archive closed $A/archive/
bob dataset prefetch $A/r/ >prefetch 2>&1 || true; within 60 says E-IN-403 sh -c 'cat prefetch; forebay dataset list'
j=$(printf '#FOREBAY scratch\ncd $FOREBAY_WORK; echo from-bob >result; forebay job out result %s\n' $A/r/ | submit bob)
within 200 is_over $j; says E-OUT-403 cat $j.log; same "$(<$COLD/org-out/users/alice/r/result)" alice-only

# A link in a user's own manifest leads no further than the rules.
bob workspace out closed $B/r/ --path r; as_user bob ln -s ../../alice/r/result $w/r/link
bob workspace out closed $B/linked/ --path r; bob workspace in closed $B/linked/ --path back
same "$(<$w/back/result)" from-bob; test -L $w/back/link
"#;

const NO_COPY_TOOL_OPENS_A_WORKSPACE: &str = r#"
alice() { as_user alice "$@"; }
w=$(alice forebay workspace create copied --size 8M)
alice sh -ec 'umask 022; mkdir open named; echo secret | tee open/f >named/f; setfacl -m u:bob:rx named; tar -C open -cf open.tar .'
copies=("cp -a open/. $w" "cp -a named/. $w" "rsync -a open/ $w" "rsync -aA named/ $w" "tar -C $w -xpf open.tar" "chmod 777 $w")
for copy in "${copies[@]}"; do
    alice $copy; same "$(stat -c %a $w)" 700; refused denied as_user bob cat $w/f
done
cp -a open/. $w; refused denied as_user bob cat $w/f
alice forebay workspace share copied --user bob
for copy in "cp -a open/. $w" "rsync -a open/ $w"; do alice $copy; same "$(stat -c %a $w)" 750; done
within 10 as_user bob cat $w/f
alice sh -ec 'umask 022; mkdir wide bobs; setfacl -d -m g::rwx,o::rwx wide; setfacl -d -m u:bob:rwx bobs'
for from in wide bobs open; do
    alice sh -ec "umask 0; cp -a $from/. $w; echo later >$w/$from"
    says '^default:user:bob:r-x' getfacl -p $w; refused denied as_user bob sh -c "echo bob >>$w/$from"
done
alice sh -ec "umask 0; mkdir -p lax/d; echo kept >lax/d/f; cp -a lax/d $w/"; same "$(stat -c %a $w/d{,/f} | xargs)" '777 666'
changes=('echo bob >>f' 'truncate -s 0 f' 'touch f' 'setfattr -n user.a -v b f' 'touch new' 'mkdir sub' 'ln f l' 'mv f g')
for change in "${changes[@]}" 'rm f'; do refused denied as_user bob sh -c "cd $w/d; $change"; done
alice cp -a lax/d $w/q; fb fs quota set demo --path ${w#$M}/q --hard-files 50
for change in 'echo bob >>f' 'touch new'; do refused denied as_user bob sh -c "cd $w/q; $change"; done
same "$(as_user bob cat $w/d/f)" kept; alice forebay workspace share copied --user bob --write
alice cp -a lax/d $w/e; within 10 as_user bob touch $w/e/f
for change in "${changes[@]}" 'rm g'; do as_user bob sh -c "cd $w/e; $change"; done
as_user bob mkdir $w/his; alice forebay workspace share copied --user bob; alice sh -c "echo kept >$w/his/f"
for change in 'rm -f f' 'mv f g' 'sed -i s/kept/bob/ f'; do refused denied as_user bob sh -c "cd $w/his; $change"; done
same "$(<$w/his/f)" kept
alice setfacl -x u:bob $w; refused denied as_user bob cat $w/f
"#;

const A_MASK_IS_NOT_THE_GROUPS_RIGHT: &str = r#"
alice() { as_user alice "$@"; }
w=$(alice forebay workspace create masked --size 8M)
guest() { alice sh -ec "mkdir -p $1/private; echo patients >$1/private/f; chmod -R go= $1/private; setfacl -R -m u:4242:rX $1/private"; }
is_private() { same "$(stat -c %a $1/private $1/private/f | xargs)" '700 600'; }
guest old; alice forebay workspace in masked $U/old/ --path old; is_private $w/old
fb fs import demo $U/old/ /masked; is_private $M/masked
guest $w/own
for place in $U/out s3://org-out/users/alice/out; do
    alice forebay workspace out masked $place/ --path own; alice forebay workspace in masked $place/ --path ${place%%:*}
    is_private $w/${place%%:*}
done
alice forebay workspace share masked --user bob; says '^default:group::---' getfacl -p $w/own/private
"#;

const RESULTS_ARE_NO_MORE_OPEN_THAN_THEIR_SOURCE: &str = r#"
as_user alice sh -ec 'umask 022; mkdir there team listed; setfacl -dm u:bob:rx,o::- listed'; chgrp bob team; chmod 2770 team
delivers $(submit alice <<END
#FOREBAY scratch
$(printf '#FOREBAY out work: %s/\n' $U/{all,there,team/r,listed/r})
#FOREBAY out work:d/ $U/part/
#FOREBAY out work:d/f $U/single/
umask 022; cd \$FOREBAY_WORK; chmod 755 .; mkdir d; echo secret >d/f
mkdir -m 700 hidden; echo secret >hidden/g; ln -s ../hidden/g d/g
END
)
w=$(as_user alice forebay workspace create wide --size 8M); as_user alice cp -a all/d $w
as_user alice forebay workspace out wide $U/kept/
same "$(stat -c %a all there/d part single/f kept team/r | xargs)" '700 700 700 600 700 2750'
as_user bob cat {listed,team}/r/d/f; same "$(stat -c %a part/{f,g} | xargs)" '644 600'
truncate -s 0 team/r/d/f; refused denied as_user bob cat team/r/_forebay_manifest.json
for source in r/ r/d/; do
    printf '#!/bin/sh\n#FOREBAY in %s include=f exclude=hidden/\n' $U/team/$source >job.sh
    refused 'in its delivery' as_user bob forebay job check job.sh
done
rm team/r/d/f; sed -i s,r/d/,r/, job.sh; refused 'lists a file that is missing' as_user bob forebay job check job.sh
"#;

#[test]
fn users_are_kept_apart_without_any_setting() {
    let mut at = Workflows::start(&SiteSettings { closed_buckets: true, ..SiteSettings::default() });
    let _store = at.attach_store();
    at.run_all(&[
        ("prefix", EACH_USER_HAS_A_PREFIX),
        ("copied", NO_COPY_TOOL_OPENS_A_WORKSPACE),
        ("results", RESULTS_ARE_NO_MORE_OPEN_THAN_THEIR_SOURCE),
        ("masked", A_MASK_IS_NOT_THE_GROUPS_RIGHT),
    ]);

    let endpoint = format!("http://{}:9000", at.cluster.hosts()[0].address());
    let attach = format!("fb fs tier attach demo more s3://org-out/more --credentials keys --endpoint {endpoint}");
    at.run("store", &format!(r#"says '\[shared_tier."s3://org-out/more"\]$' {attach}"#));
    let share = format!(r#"echo '[shared_tier."s3://org-out"]' >>{SITE_FILE}"#);
    at.lab.node("ctl").shell(&forebay_tests::User::root(), &share).unwrap();
    at.site.crash_stagerd().unwrap();
    at.run("prefix", "as_user bob forebay workspace in closed s3://org-out/users/alice/r/ --path shared");
}
