//! What the stager and the movers do as root gives no user more than the user's own rights.

use std::time::Duration;

use forebay_tests::logs::provoked;
use forebay_tests::{Cluster, Lab, Site, SiteSettings, User, wait};

use crate::scenario::{run, run_on, small, start};

const SOON: Duration = Duration::from_secs(120);

struct Jobs {
    site: Site,
    cluster: Cluster,
    lab: Lab,
}

impl Jobs {
    /// `prepare` runs on the mount before the stager starts.
    fn start(prepare: &str, site_toml: &str) -> Self {
        let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap();
        let cluster = Cluster::start(&lab, &small()).unwrap();
        cluster.equip(&lab.node("n1")).unwrap();
        run_on(&cluster, &lab.node("n1"), &format!("mount_fs demo $M; chmod 777 $COLD; attach; {prepare}\numount $M"));
        let more = SiteSettings { site_toml: site_toml.into(), ..SiteSettings::default() };
        Self { site: Site::start_with(&lab, &cluster, &more).unwrap(), cluster, lab }
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        run_on(&self.cluster, &self.lab.node("n1"), script)
    }

    /// Runs a job, which must succeed.
    #[track_caller]
    fn job(&self, user: &User, script: &str) -> u32 {
        let script = format!("#!/bin/bash -ex\n#SBATCH -o /run/lab/shared/job-%j.log --open-mode=append\n{script}\n");
        let id = self.site.slurm.submit(user, &script, &[]).unwrap();
        let job = self.site.slurm.wait_job_end(id, SOON).unwrap();
        let said = std::fs::read_to_string(self.lab.shared().join(format!("job-{id}.log"))).unwrap_or_default();
        assert_eq!(job.state(), "COMPLETED", "{said}");
        id
    }
}

#[test]
fn stager_neither_trusts_nor_takes_nor_deletes_what_users_put_in_its_way() {
    let at = Jobs::start(
        r#"
chmod 1777 $M
noise $COLD/data/file 1K
as_user bob mkdir -m 777 $M/job $M/.forebay $M/.forebay/datasets $M/job/{1,2}
as_user alice mkdir -m 777 $M/project
as_user bob mkdir -m 755 $M/project/bobs
as_user bob mkdir -m 777 $M/project/open $M/project/taken
as_user bob mkdir -m 700 $M/project/private $M/project/taken/private
for dir in bobs open private taken/private; do as_user bob touch $M/project/$dir/file; done
"#,
        "",
    );
    at.lab.expect_logged(&["is not the stager's directory", "files of other users"]);
    let id = at.job(
        &User::alice(),
        r#"#FOREBAY in file:///run/lab/cold/data/ as=data
#FOREBAY scratch keep=1h
cd "$FOREBAY_WORK"/..
if [ "${SLURM_RESTART_COUNT:-0}" = 0 ]; then
    mv work old-work
    mv /mnt/forebay/project/taken work
    exit
fi
test "$(stat -c %U work)" = alice -a ! -e work/private
test "$(stat -c %U:%a work.before-*)" = bob:777
mv /mnt/forebay/project work/
mkdir -p work/own/read-only && touch work/own/read-only/file && chmod 0 work/own/read-only"#,
    );
    at.site.wait_phase(id, &["DONE"], SOON).unwrap();
    let again = format!("scontrol requeue {id}; hurry {id}");
    run_on(&at.cluster, &at.lab.node("ctl"), &again);
    let job = at.site.slurm.wait_job(id, "has run again", SOON, |job| job.field("Restarts") == "1" && job.is_over());
    assert_eq!(job.unwrap().state(), "COMPLETED");
    at.site.wait_phase(id, &["DONE"], SOON).unwrap();
    at.site.job(&User::alice(), &["discard", &id.to_string()]).unwrap().run().unwrap();
    at.site.wait_phase(id, &["CLOSED"], SOON).unwrap();
    let left = at.run(&format!(
        r#"
test "$(stat -c %U $M/job $M/.forebay $M/.forebay/datasets | sort -u)" = root
test "$(stat -c %U $M/job.before-* $M/.forebay.before-* | sort -u)" = bob
test ! -e $M/job/{id}
cd $M/job/{id}.kept-*
find . -type f | sed 's/before-[0-9]*/before/' | sort"#
    ));
    let want = "./work.before/private/file\n./work/project/bobs/file\n./work/project/private/file\n";
    assert_eq!(left.lines().collect::<std::collections::BTreeSet<_>>(), want.lines().collect());
}

#[test]
fn path_rules_obey_access_rules_and_one_user_cannot_take_every_connection() {
    let rules = r#"[[access]]
tier = "file:///run/lab/cold"
users = ["alice"]
write = ["out/"]
[[path_rule]]
path = "/project/%u"
export = "file:///run/lab/cold/out/%u/"
"#;
    let prepare = "mkdir -m 777 $COLD/out
        for user in alice bob; do noise $M/project/$user/file 1K; chown -R $user:$user $M/project/$user; done";
    let at = Jobs::start(prepare, rules);
    at.lab.expect_logged(&["path rule failed*do not let bob write"]);
    for user in [User::bob(), User::alice()] {
        at.job(&user, "true");
    }
    at.site.stagerd.wait_log("do not let bob write", SOON).unwrap();
    wait::until_true("alice's export", SOON, || at.lab.cold().join("out/alice/file").exists()).unwrap();
    assert!(!at.lab.cold().join("out/bob").exists());

    let script = r#"
as_user bob python3 - <<'END' &
import os, socket, time
held = [socket.socket(socket.AF_UNIX) for _ in range(600)]
for one in held: one.connect("/run/forebay/stagerd.sock")
open("/run/lab/shared/held", "w").close()
time.sleep(25)
END
within 20 test -e $T/held
refused 'too many' as_user bob forebay job status
as_user alice forebay job status
forebay job status
pkill -u bob python3
"#;
    run_on(&at.cluster, &at.lab.node("ctl"), script);
}

/// The snapshot has half of a dataset, as one that falls into a stage-in does.
#[test]
fn job_gets_its_whole_input_after_a_restore() {
    let mut at = Jobs::start("for n in {1..20}; do noise $COLD/data/d$((n % 4))/f$n 10K; done", "");
    at.lab.expect_logged(&[provoked::ENDED_SESSIONS, &["restored or replaced"]].concat());
    let script = "#FOREBAY in file:///run/lab/cold/data/ as=data\ndiff -r /run/lab/cold/data \"$FOREBAY_IN_DATA/\"";
    let first = at.job(&User::alice(), script);
    at.site.wait_phase(first, &["DONE", "CLOSED"], SOON).unwrap();
    at.site.stagerd.stop(SOON).unwrap();
    at.run(
        "rm -r $M/.forebay/datasets/*/d{1,2}; fb fs snapshot create demo monday
         umount $M; within 20 fb fs snapshot restore demo monday --yes",
    );
    at.cluster.mount(&at.lab.node("n1")).unwrap();
    at.site.crash_stagerd().unwrap();
    at.job(&User::alice(), script);
}

#[test]
fn exported_copies_are_no_more_open_than_their_source() {
    run(
        &start(),
        r#"
attach
mkdir -p $M/tree/{private,listed}
touch $M/tree/{private,listed}/file
chown -R alice:alice $M/tree
chmod 700 $M/tree/private $M/tree/listed
chmod 600 $M/tree/listed/file
setfacl -m u:bob:rwx $M/tree/listed $M/tree/listed/file
fb fs export demo /tree file://$COLD/out/
test "$(stat -c %a $COLD/out/{private,listed,listed/file} | xargs)" = "700 700 600"
mkdir $M/tree/private/open; touch $M/tree/private/open/file
fb fs export demo /tree/private/open file://$COLD/behind/; fb fs export demo /tree/private/open/file file://$COLD/single
test "$(stat -c %a $COLD/{out,behind,single} | xargs)" = "755 700 600"
install -d -m 2770 -g bob $M/team{,/d}; touch $M/team/d/file; fb fs export demo /team file://$COLD/team/
test "$(stat -c %a:%G $COLD/team{,/d} | xargs)" = "770:bob 770:bob"
"#,
    );
}
