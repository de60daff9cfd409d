//! The job of `tests/restart/job.py` runs through restarts and kills of its node's client.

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
const ACTIVITIES: usize = 19;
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

/// Kills the client, after a pause that `$RANDOM` chooses, and waits for its successor.
const KILL: &str = r#"
pid=$(field "j['pid']" local status); sleep 0.$((RANDOM % 10))$((RANDOM % 10)); kill -KILL $pid
is_replaced() { next=$(field "j['pid']" local status 2>/dev/null) && test $next != $pid; }
within 70 is_replaced
"#;

/// Has the kernel kill the client for the memory that another process of its cgroup takes.
const OOM_KILL: &str = r#"
pid=$(field "j['pid']" local status); echo 1000 >/proc/$pid/oom_score_adj
group=$PARENT/forebay-oom; mkdir -p $group; trap 'rmdir $group' EXIT
echo 200M >$group/memory.limit_in_bytes; echo 0 >$group/memory.swappiness; echo $pid >$group/cgroup.procs
(echo 0 >$group/cgroup.procs; exec python3 -c "import os
taken = []
while os.path.exists('/proc/$pid/exe'): taken.append(b'x' * (1 << 20))") || true
is_replaced() { next=$(field "j['pid']" local status 2>/dev/null) && test $next != $pid; }
within 70 is_replaced; grep -q 'oom_kill [1-9]' $group/memory.oom_control
"#;

/// Starts a cluster whose first node takes over from any number of killed clients.
fn start_with_takeovers(settings: &ClusterSettings, prepare: impl FnOnce(&Mounted)) -> Option<Mounted> {
    let at = Mounted::start(2, settings).unwrap();
    at.lab.expect_logged(&["took over the mount"]);
    prepare(&at);
    for node in &at.clients {
        at.cluster.unmount(node).unwrap();
        at.cluster.mount_command(node, ",restart=1000").run().unwrap();
    }
    forebay_tests::mounted::resends_requests().then_some(at)
}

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

    fn restart(&self, place: usize) {
        self.replace_client(place, RESTART, "pid");
    }

    fn kill(&self, place: usize, seed: usize) {
        self.replace_client(place, &format!("RANDOM={seed}{KILL}"), "first_pid");
    }

    /// Checks that the hooks see no change.
    fn replace_client(&self, place: usize, script: &str, pid: &str) {
        let seen = || {
            let status = self.at.local_status(place).unwrap();
            [&status[pid], &status["jobs"], &status["dataset_mount"]["mountpoint"]].map(Clone::clone)
        };
        let before = seen();
        print!("{}", run_on(&self.at.cluster, self.at.client(place), script));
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

fn outlives(at: Mounted, disturb: impl FnOnce(&Job)) {
    let job = Job::start(at);
    run(&job.at, &format!("{LIMITED}limit; install -d -o bob $M/bob"));
    disturb(&job);
    let at = job.finish();
    let began = std::time::Instant::now();
    run(&at, "as_user bob dd if=/dev/zero of=$M/bob/limited bs=1M count=6 status=none");
    assert!(began.elapsed() >= Duration::from_secs(1), "the limit of 4 MiB/s is gone");
}

#[test]
fn a_busy_job_sees_no_error_in_restarts() {
    outlives(Mounted::start(2, &small()).unwrap(), |job| (0..3).for_each(|_| job.restart(0)));
}

#[test]
fn a_busy_job_sees_no_error_in_kills() {
    let Some(at) = start_with_takeovers(&small(), |_| ()) else { return };
    outlives(at, |job| {
        (0..2).for_each(|seed| job.kill(0, seed));
        job.restart(0);
        job.kill(0, 2);
    });
}

#[test]
fn long_a_busy_job_sees_no_error_in_200_kills() {
    let Some(at) = start_with_takeovers(&ClusterSettings { drive_mib: 4096, ..ClusterSettings::small() }, |_| ())
    else {
        return;
    };
    let job = Job::start(at);
    for round in 0..200 {
        job.kill(0, round);
        if round % 10 == 0 {
            job.kill(1, round);
        }
    }
    job.finish().check_sound().unwrap();
}

#[test]
fn long_a_busy_job_sees_no_error_when_memory_runs_out() {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap();
    let Some((_, own)) = groups.lines().find_map(|line| line.split_once(":memory:")) else {
        return forebay_skip::skipped("memory-cgroup", "this machine has no memory cgroups of version 1");
    };
    let Some(at) = start_with_takeovers(&small(), |_| ()) else { return };
    let script = format!(
        "mkdir -p /run/memory; mountpoint -q /run/memory || mount -t cgroup -o memory memory /run/memory
        PARENT=/run/memory{own}{OOM_KILL}"
    );
    outlives(at, |job| (0..3).for_each(|_| job.replace_client(0, &script, "first_pid")));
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

fn keeps_keys_credentials_and_shared_blocks_through_a_failover(at: Mounted, disturb: impl Fn(&Job, usize)) {
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    let mut job = Job::start(at);
    for round in 0..8 {
        match round {
            2 => job.at.cluster.kill(&["s1"]).unwrap(),
            5 => job.at.cluster.restart(&["s1"]).unwrap(),
            _ => {}
        }
        disturb(&job, round);
    }
    job.finish().check_sound().unwrap();
}

fn encrypted() -> ClusterSettings {
    ClusterSettings { hosts: 4, encrypt: true, ..ClusterSettings::small() }
}

fn add_dedup_and_credential(at: &Mounted) {
    run(at, "fb fs update demo --dedup user");
    // A running client warns about a key file that has become a credential.
    at.cluster.unmount(at.client(1)).unwrap();
    at.cluster.equip_with_credential(at.client(1), "rival", &[]).unwrap();
    run(at, "fb fs access add demo --credential rival");
    at.cluster.mount(at.client(1)).unwrap();
}

#[test]
fn long_restarts_keep_keys_credentials_and_shared_blocks_through_a_failover() {
    let at = Mounted::start(2, &encrypted()).unwrap();
    add_dedup_and_credential(&at);
    at.remount(0).unwrap();
    keeps_keys_credentials_and_shared_blocks_through_a_failover(at, |job, round| job.restart(round % 2));
}

#[test]
fn long_kills_keep_keys_credentials_and_shared_blocks_through_a_failover() {
    let Some(at) = start_with_takeovers(&encrypted(), add_dedup_and_credential) else { return };
    keeps_keys_credentials_and_shared_blocks_through_a_failover(at, |job, round| job.kill(round % 2, round));
}
