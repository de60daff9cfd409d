//! The job of `tests/restart/job.py` runs through restarts of its node's client.

use std::time::Duration;

use forebay_tests::cluster::MOUNT;
use forebay_tests::logs::provoked;
use forebay_tests::mounted::staged::DATASET_MOUNT;
use forebay_tests::node::NodeChild;
use forebay_tests::posix::preload::LIBRARY;
use forebay_tests::{ClusterSettings, Mounted, User, paths, wait};

use crate::scenario::{run, run_on, small};

const SOON: Duration = Duration::from_secs(120);
/// The processes of the job and of its rival.
const ACTIVITIES: usize = 17;
const JOB: u32 = 7;

/// Limits a job of bob to 4 MiB/s, as the Prolog would.
const LIMITED: &str = r#"
limit() {
    python3 -c "import json, socket
limit = {'job': 8, 'leader': 8, 'uid': 2002, 'bytes_per_sec': 4 << 20, 'operations_per_sec': None}
with socket.socket(socket.AF_UNIX) as node:
    node.connect('/run/forebay/node.sock')
    node.sendall(json.dumps({'version': 1, 'request': {'limit': limit}}).encode() + b'\n')
    assert b'limited' in node.recv(1000)"
}
"#;

/// A slow machine or a failover can make a pause too long. The old program must then go on serving.
const RESTART: &str = r#"
restarted() { forebay local restart 2>$T/refusal || { grep 'try again when' $T/refusal || fail "$(<$T/refusal)"; false; }; }
within 120 restarted
"#;

struct Job {
    at: Mounted,
    /// The job on the first client, and its rival on the second.
    programs: Vec<NodeChild>,
}

impl Job {
    /// Returns when every activity has its state.
    fn start(at: Mounted) -> Self {
        at.lab.expect_logged(&["not restarted * try again when"]);
        std::fs::copy(paths::workspace().join("tests/restart/job.py"), at.lab.shared().join("job.py")).unwrap();
        run(
            &at,
            "install -d -o alice $T/flags $M/alice; cd $M/alice; as_user alice python3 $T/job.py prepare $T/flags",
        );
        let cold = at.cold_folder("set").unwrap();
        run(&at, "cp -r $M/alice/listed $COLD/set/; fb fs snapshot create demo before");
        assert!(cold.join("listed/big").exists());
        at.attach_cold().unwrap();
        at.import_dataset("set", "set", true).unwrap();
        at.make_warm_view(JOB, &["set"], &[]).unwrap();
        at.attach_job(0, JOB).unwrap();
        let start = |(place, role): (usize, &str)| {
            let (node, shared) = (at.client(place), paths::SHARED);
            let datasets = ["", "/ro"].map(|mount| format!("{DATASET_MOUNT}{mount}/job/{JOB}/in/set"));
            let command = node.command("python3").args([&format!("{shared}/job.py"), role, &format!("{shared}/flags")]);
            let command = command.args(datasets).env("LD_PRELOAD", paths::inside(LIBRARY).unwrap());
            command.user(&User::alice()).current_dir(format!("{MOUNT}/alice")).spawn(&node.log_path("job")).unwrap()
        };
        let job = Self { programs: ["job", "rival"].into_iter().enumerate().map(start).collect(), at };
        let is_ready = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().starts_with("ready-");
        let ready = || std::fs::read_dir(job.at.lab.shared().join("flags")).unwrap().flatten().filter(is_ready).count();
        wait::until_true("the job has started", SOON, || job.running() == 2 && ready() == ACTIVITIES).unwrap();
        job
    }

    /// The number of programs that have not ended. Panics if one has failed.
    fn running(&self) -> usize {
        let ended = self.programs.iter().zip(&self.at.clients).filter_map(|(program, node)| {
            let status = program.ended().unwrap()?;
            assert!(status.success(), "{}", std::fs::read_to_string(node.log_path("job")).unwrap());
            Some(())
        });
        self.programs.len() - ended.count()
    }

    fn channel_bytes(&self) -> u64 {
        self.at.local_status(0).unwrap()["paths"]["bytes"]["channel_bytes"].as_u64().unwrap()
    }

    /// Restarts a client, and checks that the hooks see no change.
    fn restart(&self, place: usize) {
        let seen = || {
            let status = self.at.local_status(place).unwrap();
            [&status["pid"], &status["jobs"], &status["dataset_mount"]["mountpoint"]].map(Clone::clone)
        };
        let before = seen();
        print!("{}", run_on(&self.at.cluster, self.at.client(place), RESTART));
        assert_eq!(seen(), before);
        assert_eq!(self.running(), 2);
    }

    fn finish(self) -> Mounted {
        let before = self.channel_bytes();
        wait::until_true("the preload library bypasses again", SOON, || self.channel_bytes() >= before + (1 << 20))
            .unwrap();
        std::fs::write(self.at.lab.shared().join("flags/stop"), "").unwrap();
        wait::until_true("the job and its rival have ended", SOON, || self.running() == 0).unwrap();
        self.at.detach_job(0, JOB).unwrap();
        let report = run(&self.at, &format!("cd $M/job/{JOB}/.forebay/nodes/0; test -e c1.detached; cat c1.paths"));
        assert!(report.contains("channel_bytes") && !report.contains("\"loss\""), "{report}");
        self.at
    }
}

#[test]
fn a_busy_job_sees_no_error_in_restarts() {
    let job = Job::start(Mounted::start(2, &small()).unwrap());
    run(&job.at, &format!("{LIMITED}limit; install -d -o bob $M/bob"));
    (0..3).for_each(|_| job.restart(0));
    let at = job.finish();
    let began = std::time::Instant::now();
    run(&at, "as_user bob dd if=/dev/zero of=$M/bob/limited bs=1M count=6 status=none");
    assert!(began.elapsed() >= Duration::from_secs(1), "the limit of 4 MiB/s is gone");
}

#[test]
fn long_a_busy_job_sees_no_error_in_50_restarts() {
    let job = Job::start(Mounted::start(2, &ClusterSettings::small()).unwrap());
    for round in 0..50 {
        job.restart(0);
        if round % 10 == 0 {
            job.restart(1);
        }
    }
    job.finish().check_sound().unwrap();
}

#[test]
fn long_restarts_keep_keys_credentials_and_shared_blocks_through_a_failover() {
    let at = Mounted::start(2, &ClusterSettings { hosts: 4, encrypt: true, ..ClusterSettings::small() }).unwrap();
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    run(&at, "fb fs update demo --dedup user");
    at.cluster.equip_with_credential(at.client(1), "rival", &[]).unwrap();
    run(&at, "fb fs access add demo --credential rival");
    (0..2).for_each(|place| at.remount(place).unwrap());
    let mut job = Job::start(at);
    for round in 0..8 {
        match round {
            2 => job.at.cluster.kill(&["s1"]).unwrap(),
            5 => job.at.cluster.restart(&["s1"]).unwrap(),
            _ => {}
        }
        job.restart(round % 2);
    }
    job.finish().check_sound().unwrap();
}
