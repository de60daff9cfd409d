//! Staging as workflows use it. Each case is a shell script that a user could have typed.

mod burst_buffer;
mod chains;
mod checkpoints;
mod closed;
mod configless;
mod deliveries;
mod engines;
mod job;
mod links;
mod soak;
mod space;
mod standby;
mod trainers;
mod training;
mod users;
mod workspaces;

use std::time::Duration;

use forebay_tests::node::own_program;
use forebay_tests::{Cluster, ClusterSettings, Daemon, Lab, Site, SiteSettings, paths, script};

const DEADLINE: Duration = Duration::from_secs(330);

/// The start of every case. `$D` is its own directory in the cold tier, and `$U` that directory's URL.
const PRELUDE: &str = r#"
D=$COLD/$CASE; U=file://$D; mkdir -p $D; chmod 1777 $D; cd $D; touch jobs
trap '(($?)) && for j in $(tail -8 $D/jobs); do state $j; forebay job status $j; tail $D/$j.log; done >&2; exit $rc' EXIT
rc=1
# submit USER OPTION...: submits standard input, and prints the job's id.
submit() {
    { echo '#!/bin/bash -e'; cat; } | as_user $1 sbatch --parsable -o $D/%j.log --open-mode=append "${@:2}" | tee -a $D/jobs
}
state() { squeue -h -t all -j $1 -o %T | sort -u; }
# Without -r, squeue shows one comment for all pending tasks of an array.
comment() { squeue -h -r -t all -j $1 -O admin_comment:300; }
is_over() { [[ $(state $1) =~ ^(COMPLETED|FAILED|CANCELLED)$ ]] || { sleep 1; false; }; }
completes() { within ${2:-200} is_over $1; [ "$(state $1)" = COMPLETED ]; }
delivers() { within 30 says . state $1; completes $1; forebay job wait $1 --for out --timeout 200 >/dev/null; }
is_in() { says "\"phase\": ?\"($2)\"" forebay --json job status $1 || { sleep 1; false; }; }
reaches() { within 200 is_in $1 $2; }
shows() { within 200 says "$2" comment $1; }
appears() { within 200 test -e $1; }
version_of() { forebay --json job status $1 | grep -oP '"version": ?"\K\w+' | head -1; }
# same TEXT EXPECTED
same() { [ "$1" = "$2" ] || fail "'$1' is not '$2'"; }
"#;

/// A site whose tier is a directory.
struct Workflows {
    site: Site,
    cluster: Cluster,
    lab: Lab,
}

impl Workflows {
    fn start(more: &SiteSettings) -> Self {
        Self::start_in(Lab::builder().slurm_nodes(2).storage_hosts(3).start().unwrap(), more)
    }

    fn start_in(lab: Lab, more: &SiteSettings) -> Self {
        let small = ClusterSettings { shards: 2, drive_mib: 512, ..ClusterSettings::small() };
        let cluster = Cluster::start(&lab, &small).unwrap();
        cluster.equip(&lab.node("n1")).unwrap();
        script::run(&cluster, &lab.node("n1"), "attach", DEADLINE).unwrap();
        Self { site: Site::start_with(&lab, &cluster, more).unwrap(), cluster, lab }
    }

    /// Starts an S3 server, and attaches its bucket `s3://org-out`, whose objects are in `$COLD/org-out`.
    fn attach_store(&self) -> Daemon {
        forebay_tests::site::cold_folder(&self.lab.cold(), "org-out").unwrap();
        let host = &self.cluster.hosts()[0];
        let store = Daemon::start(host, "forebay-s3-server", |node| {
            let server = own_program(node, "forebay-s3-server")?.args(["--root", paths::COLD, "--access-key", "site"]);
            Ok(server.args(["--secret-key", "dummy", "--listen", &format!("{}:9000", node.address())]))
        })
        .unwrap();
        store.wait_log("listening at", DEADLINE).unwrap();
        let keys = r"umask 077; printf '[default]\naws_access_key_id=site\naws_secret_access_key=dummy\n' >keys";
        let attach = "fb fs tier attach demo store s3://org-out --credentials keys";
        self.run("store", &format!("{keys}; {attach} --endpoint http://{}:9000", host.address()));
        store
    }

    fn try_case(&self, name: &str, text: &str, deadline: Duration) -> Result<String, String> {
        let text = format!("CASE={name}\n{PRELUDE}\n{text}\nrc=0");
        let ran = script::run(&self.cluster, &self.lab.node("n1"), &text, deadline);
        ran.map_err(|error| format!("case {name}: {error}"))
    }

    /// Runs a case as root on a compute node. Cases with one name share their directory.
    #[track_caller]
    fn run(&self, name: &str, text: &str) -> String {
        self.try_case(name, text, DEADLINE).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs cases at the same time. Those that `hurry` a job back to its node follow one by one, as `hurry` requires.
    #[track_caller]
    fn run_all(&self, cases: &[(&str, &str)]) {
        let run = |&(name, text): &(&str, &str)| self.try_case(name, text, DEADLINE).err();
        let (alone, together): (Vec<_>, Vec<_>) =
            cases.iter().partition(|(_, text)| text.contains("hurry ") && !text.contains("reqnodelist="));
        let mut failed: Vec<String> = std::thread::scope(|scope| {
            let running: Vec<_> = together.into_iter().map(|case| scope.spawn(move || run(case))).collect();
            running.into_iter().filter_map(|case| case.join().unwrap()).collect()
        });
        failed.extend(alone.into_iter().filter_map(run));
        assert!(failed.is_empty(), "{}", failed.join("\n\n"));
        self.site.assert_none_drained().unwrap();
    }
}
