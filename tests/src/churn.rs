//! A background metadata workload. Each worker creates, renames, links and removes entries in a way that fails unless
//! every operation is applied exactly once. At the end it checks that exactly the expected entries exist.

use std::path::PathBuf;
use std::time::Duration;

use crate::error::LabError;
use crate::mounted::Mounted;
use crate::node::{Node, User};
use crate::process::Daemon;
use crate::wait;

/// The worker script. It exits on any error: a missing or already existing entry, a wrong link count, or wrong data.
const WORKER: &str = r#"
import os, sys
os.chdir("/mnt/forebay/alice")
me, done = sys.argv[1], 0
os.mkdir(me)
while not os.path.exists("/run/lab/shared/stop"):
    d = f"{me}/d{done}"
    os.mkdir(d)                                             # EEXIST if it happened twice
    fd = os.open(f"{d}/a", os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644)
    os.write(fd, b"x" * (done % 5000 + 1))
    os.close(fd)
    os.link(f"{d}/a", f"{d}/b")                             # EEXIST
    os.rename(f"{d}/a", f"{me}/f{done}")                    # ENOENT; over two shards
    os.mkdir(f"{d}/gone")
    os.rmdir(f"{d}/gone")                                   # ENOENT
    if os.stat(f"{d}/b").st_nlink != 2:
        sys.exit(f"{d}/b has {os.stat(f'{d}/b').st_nlink} links")
    done += 1
    with open(f"/run/lab/shared/{me}.done", "w") as f:
        f.write(str(done))
for n in range(done):
    size = n % 5000 + 1
    for name in (f"{me}/f{n}", f"{me}/d{n}/b"):
        with open(name, "rb") as f:
            if f.read() != b"x" * size:
                sys.exit(f"{name} is not what was written")
    if os.listdir(f"{me}/d{n}") != ["b"]:
        sys.exit(f"{me}/d{n} has {os.listdir(f'{me}/d{n}')}")
print("all well")
"#;

/// Timeout for every worker to make progress or to exit.
const SOON: Duration = Duration::from_secs(120);

/// One worker on each client.
pub struct Churn {
    workers: Vec<Daemon>,
    shared: PathBuf,
}

impl Churn {
    /// Starts the workers.
    pub fn start(at: &Mounted) -> Result<Self, LabError> {
        let mut churn = Self { workers: Vec::new(), shared: at.lab.shared() };
        (0..at.clients.len()).try_for_each(|place| churn.add(at, place))?;
        Ok(churn)
    }

    /// Starts a worker on the client with this index.
    pub fn add(&mut self, at: &Mounted, place: usize) -> Result<(), LabError> {
        at.run(place, "true")?;
        let name = format!("w{}", self.workers.len());
        let argument = name.clone();
        let recipe = move |node: &Node| {
            Ok(node.command("/usr/bin/python3").args(["-c", WORKER, &argument]).user(&User::alice()))
        };
        self.workers.push(Daemon::start(at.client(place), &name, recipe)?);
        Ok(())
    }

    fn done(&self) -> Vec<u64> {
        let count = |place| {
            let text = std::fs::read_to_string(self.shared.join(format!("w{place}.done"))).unwrap_or_default();
            text.trim().parse().unwrap_or(0)
        };
        (0..self.workers.len()).map(count).collect()
    }

    /// Waits until every worker has made progress. Panics with a worker's output if it has exited.
    pub fn wait_progress(&self) -> Result<(), LabError> {
        let before = self.done();
        wait::until("every worker makes progress", SOON, || {
            for worker in &self.workers {
                assert!(worker.runs()?, "a worker has ended: {}", worker.log_text());
            }
            let now = self.done();
            let all = now.iter().zip(&before).all(|(now, before)| now > before);
            Ok(if all { wait::Seen::Yes(()) } else { wait::Seen::NotYet(format!("{before:?}, then {now:?}")) })
        })
    }

    /// Stops the workers and waits for their final checks. Panics with a worker's output if its check fails.
    pub fn end(self) -> Result<(), LabError> {
        std::fs::write(self.shared.join("stop"), "").map_err(|error| LabError::Lab(format!("stop: {error}")))?;
        for worker in &self.workers {
            wait::until("it has ended", SOON, || {
                Ok(if worker.runs()? { wait::Seen::NotYet(worker.log_end()) } else { wait::Seen::Yes(()) })
            })?;
            assert!(worker.log_text().ends_with("all well\n"), "{}", worker.log_text());
        }
        Ok(())
    }
}
