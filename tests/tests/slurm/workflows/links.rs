//! Data at fixed paths, and versions that can be read again.

use forebay_tests::SiteSettings;

use super::Workflows;

/// `$P` is the case's directory in the filesystem, which alice owns.
const PATHS: &str = r#"
P=$M/$CASE; install -d -o alice -g alice $P
alice() { as_user alice "$@"; }
bob() { as_user bob "$@"; }
cold_bytes() { field 'j[0]["cold_bytes"]' fs tier location $1; }
# is PATH STATE-OR-READERS
is() { says "\"(state|readers)\": ?\"$2" forebay --json link --now $1; }
"#;

const VERSION_HAS_ONE_PATH_AND_IS_RECORDED: &str = r#"
mkdir daily; echo monday >daily/f
run() { submit alice <<END
#FOREBAY in $U/daily/ $*
#FOREBAY out out: $U/result/%j/
echo \$FOREBAY_IN_DAILY \$(realpath \$FOREBAY_IN_DAILY/f) \$FOREBAY_IN_DAILY_VERSION
cat \$FOREBAY_IN_DAILY/f /mnt/forebay/job/\$SLURM_JOB_ID/in/daily/f >\$FOREBAY_OUT/f
END
}
first=$(run); second=$(run); delivers $first; delivers $second; cmp $first.log $second.log
monday=$(version_of $first); says " $monday$" cat $first.log
says $monday forebay job status $first; says $monday forebay job report $first
says "daily=$monday" cat result/$first/_forebay_manifest.json
alice forebay dataset pin $monday --wait; echo tuesday >daily/f; alice forebay dataset prefetch $U/daily/ --wait
says "^${monday:0:12} .* pinned +$(date -u +%Y)-" alice forebay dataset list $U/daily/
again=$(run version=${monday:0:8}); delivers $again; cmp $first.log $again.log; cmp result/$first/f result/$again/f
alice forebay dataset unpin $U/daily/; alice forebay dataset evict $monday --remove --wait
test ! -e $M/.forebay/inputs/$monday
j=$(run version=$monday); reaches $j WAIT_USER; says "version $monday of $U/daily/ is gone" forebay job status $j; scancel $j
"#;

const LINK_FOLLOWS_ITS_SOURCE_BUT_NOT_UNDER_A_JOB: &str = r#"
mkdir -p set/{a,gone/deep}; echo same >set/a/same; noise set/changed 300K; echo old >set/gone/deep/f; echo file >set/turns
ln -s a/same set/latest; cp -a set first; L=$P/data/set
alice forebay link $U/set/ $L; diff -r set $L; bob cat $L/a/same
refused 'denied|not permitted' alice touch $L/new; refused 'denied|not permitted' alice rm -f $L/changed
inode=$(stat -c %i $L/a/same)
run() { submit $1 --forebay="in $L $2" <<<"touch $D/started.\$SLURM_JOB_ID; $3; diff -r $L $D/$4"; }
old=$(run alice '' "until test -e $D/go; do sleep 0.5; done" first); appears started.$old
refused 'is held' fb fs evict demo ${L#$M}
noise set/changed 300K; rm -r set/{gone,turns,latest}; mkdir set/turns; echo new | tee set/turns/f >set/a/new; ln -s a/new set/latest
is $L DEFERRED; diff -r first $L; refused "job $old has named it" alice forebay link --remove $L
completes $(run bob '' true set); touch go; completes $old
within 60 is $L CURRENT; diff -r --no-dereference set $L; same $(stat -c %i $L/a/same) $inode
completes $(run bob version=$(version_of $old) true first)
alice forebay link $U/set/ $L --refresh 1s; echo later >set/later; within 60 test -e $L/later
within 60 alice forebay link --remove $L; within 10 test ! -e $L; test -e set/later
"#;

const LINK_GIVES_NO_RIGHTS: &str = r#"
mkdir own bobs open; echo secret | tee own/f bobs/f >open/f; chown -R alice: own; chown -R bob: bobs; chmod 700 own bobs
refused E-IN-403 alice forebay link $U/bobs/ $P/stolen; refused E-IN-404 alice forebay link $U/none/ $P/none
install -d $P/roots $P/full; touch $P/full/f; alice ln -s $P/roots $P/way
for path in $M/top-$CASE $P/roots/in $P/full $P/way/in /etc/linked $M/job/1; do
    refused E-LINK-PATH alice forebay link $U/open/ $path
done
same "$(ls $P $P/roots | xargs)" "$P: full roots way $P/roots:"
setfacl -d -m u:bob:rx $P; alice forebay link $U/own/ $P/own; alice cat $P/own/f; refused denied bob cat $P/own/f
alice chmod 755 $P/own; refused 'not permitted|denied' alice setfacl -m u:bob:rx $P/own; refused denied bob cat $P/own/f
j=$(submit bob --forebay="in $P/own" <<<true); reaches $j WAIT_USER; says E-IN-403 forebay job status $j; scancel $j
refused E-LINK-UNKNOWN bob forebay link --remove $P/own; refused E-LINK-PATH forebay link $U/open/ $P/own/inner
alice forebay link $U/open/ $P/open; bob cat $P/open/f
version=$(forebay --json link --now $P/open | grep -oP '"version": ?"\K\w+'); bob cat $M/.forebay/datasets/$version/f
chown alice: open; chmod 750 open; is $P/open "group $(id -g alice)"
within 10 says denied bob cat $P/open/f; refused 'denied|No such' bob cat $M/.forebay/datasets/$version/f
alice mv $P/open $P/moved; refused 'has been moved' alice forebay link --now $P/open
alice forebay link --remove $P/open; within 10 test ! -e $P/moved
"#;

const PATHS_ARE_RECALLED_HELD_DELIVERED_AND_EVICTED: &str = r#"
ws=$(alice forebay workspace create $CASE --size 1GiB --lifetime 1h); noise $P/data/f 300K; noise $ws/f 300K
chown -R alice: $P/data $ws/f; cp $P/data/f expected; alice ln -s data $P/way
for path in $P/data $ws; do fb fs evict demo ${path#$M} --tier cold; done
j=$(submit alice <<END
#FOREBAY in $P/way as=data
#FOREBAY use workspace=$CASE
#FOREBAY out $P/results/%j $U/results/ evict=yes
echo \$FOREBAY_IN_DATA; touch $D/started; until test -e $D/go; do sleep 0.5; done
mkdir -p $P/results/\$SLURM_JOB_ID; cp $P/data/f $P/results/\$SLURM_JOB_ID/
END
)
appears started
for path in $P/data $ws; do same $(cold_bytes $path/f) 0; refused 'is held' fb fs evict demo ${path#$M} --tier cold; done
touch go; delivers $j; same $(<$j.log) $P/way; cmp expected results/f
is_evicted() { [ $(cold_bytes $P/results/$j/f) != 0 ]; }; within 60 is_evicted; cmp expected $P/results/$j/f
for path in $P/data $ws; do within 60 fb fs evict demo ${path#$M} --tier cold; done
install -d -m 700 $P/data/closed; alice ln -s /etc $P/out
for refusal in "$P/data E-IN-403" "$P/none E-IN-404" "$P/out E-IN-PATH" "/etc E-IN-PATH" "$M E-IN-PATH"; do
    printf '#!/bin/sh\n#FOREBAY in %s\n' ${refusal% *} >check.sh; refused ${refusal#* } alice forebay job check check.sh
done
j=$(submit bob --forebay="out $P/data/closed $U/taken/" <<<true); completes $j; reaches $j PARKED; test ! -e taken
forebay job discard $j
"#;

const PRESTAGED_LINK_IS_HOT: &str = r#"
noise set/first 300K; within 60 test -e $M/site/set/first
is_hot() { [ "$(cold_bytes $M/site/set/$1)" = 0 ]; }; within 60 is_hot first
noise next 300K; mv next set/second; within 60 test -e $M/site/set/second; within 60 is_hot second
refused prestage forebay link --remove $M/site/set
"#;

/// Each day changes, adds and removes objects. A result depends on every name and byte.
const THREE_DAYS: &str = r#"
S=$COLD/org-out/days; L=$P/days; for n in {1..200}; do noise $S/part-$((n % 7))/$n 20K; done; noise $S/large 40M
alice forebay link s3://org-out/days/ $L
printf '#!/bin/bash -e\ncd ${FOREBAY_IN_URL:-%s}; find . -type f | sort | xargs sha256sum | sha256sum\n' $L >train.sh
run() { j=$(submit alice --forebay="$1" <train.sh); completes $j; echo $j; }
for day in 1 2 3; do
    linked[day]=$(run "in $L"); staged[day]=$(run 'in s3://org-out/days/ as=url')
    same "$(cat ${linked[day]}.log)" "$(cd $S; find . -type f | sort | xargs sha256sum | sha256sum)"
    cmp ${linked[day]}.log ${staged[day]}.log
    rm -r $S/part-$day; noise $S/large 40M; noise $S/part-0/$((day * 7)) 20K; noise $S/day-$day/new 1M
    within 60 is $L CURRENT
done
same $(for day in 1 2 3; do cat ${linked[day]}.log; done | sort -u | wc -l) 3
for day in 1 2; do
    cmp ${linked[day]}.log $(run "in $L version=$(version_of ${linked[day]})").log
    cmp ${linked[day]}.log $(run "in s3://org-out/days/ as=url version=$(version_of ${staged[day]})").log
done
"#;

const WAITING_JOB_READS_THE_NEWEST: &str = r#"
mkdir set; echo old >set/f
run() { submit alice --begin=now+1hour --forebay="in $U/set/ $*" <<<'cat $FOREBAY_IN_SET/f'; }
late=$(run); pinned=$(run version=pin); reaches $late READY; reaches $pinned READY; old=$(version_of $late); echo new >set/f
has_moved() { [[ $(version_of $late) =~ .+ && $(version_of $late) != $old ]] && is_in $late READY; }; within 200 has_moved
for j in $late $pinned; do scontrol update job=$j starttime=now; completes $j; done
same "$(cat $late.log $pinned.log | xargs)" 'new old'
"#;

fn run_all(at: &Workflows, cases: &[(&str, &str)]) {
    let texts = Vec::from_iter(cases.iter().map(|(_, text)| format!("{PATHS}{text}")));
    at.run_all(&Vec::from_iter(cases.iter().zip(&texts).map(|((name, _), text)| (*name, text.as_str()))));
}

#[test]
fn unchanged_scripts_read_links_paths_and_earlier_versions() {
    let source = format!("file://{}/prestage/set/", forebay_tests::paths::COLD);
    let site_toml =
        format!("[[prestage]]\nsource = \"{source}\"\npath = \"/mnt/forebay/site/set\"\nrefresh = \"3s\"\n");
    let at = Workflows::start(&SiteSettings { site_toml, ..SiteSettings::default() });

    run_all(
        &at,
        &[
            ("versions", VERSION_HAS_ONE_PATH_AND_IS_RECORDED),
            ("follows", LINK_FOLLOWS_ITS_SOURCE_BUT_NOT_UNDER_A_JOB),
            ("rights", LINK_GIVES_NO_RIGHTS),
            ("paths", PATHS_ARE_RECALLED_HELD_DELIVERED_AND_EVICTED),
            ("prestage", PRESTAGED_LINK_IS_HOT),
        ],
    );
}

#[test]
fn long_first_days_run_is_repeated_after_three_days_of_changes() {
    let at = Workflows::start(&SiteSettings::default());
    let _store = at.attach_store();

    run_all(&at, &[("days", THREE_DAYS), ("waiting", WAITING_JOB_READS_THE_NEWEST)]);
}
