//! The jobs that are on this node, and the lock that orders mounting and unmounting. Both are files in the directory of
//! job states, so a reboot clears them.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use crate::call::Deadline;
use crate::state::StateDir;

/// Suffix of the file that exists from a job's Prolog to its Epilog.
const RUNNING: &str = "running";
/// File that holds `[mount] required` for the SPANK plugin, which does not read `site.toml`.
const REQUIRED: &str = "mount.required";
/// Interval between attempts to take the lock.
const LOCK_RETRY: Duration = Duration::from_millis(5);

/// A job's entry in the roster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Presence {
    /// The attempt, or a lower bound of it.
    pub restart: u32,
    /// Process id of the client with which the job started; 0 if there was none.
    pub client_pid: u32,
    /// Whether Slurm skipped the Prolog, so that the SPANK plugin made this entry.
    pub by_plugin: bool,
}

/// The roster of one node.
#[derive(Clone, Debug)]
pub struct Roster {
    path: PathBuf,
}

impl Roster {
    /// Uses the directory of job states at `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Takes the mount lock, which is released when the result is dropped. Creates the directory if necessary.
    pub fn lock(&self, deadline: Deadline) -> io::Result<Flock<File>> {
        StateDir::new(&self.path).prepare().map_err(io::Error::other)?;
        let mut file = File::create(self.path.join("mount.lock"))?;
        loop {
            file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => return Ok(lock),
                Err((file, Errno::EAGAIN)) if deadline.remaining().is_some() => file,
                Err((_, Errno::EAGAIN)) => return Err(io::ErrorKind::TimedOut.into()),
                Err((_, error)) => return Err(error.into()),
            };
            std::thread::sleep(LOCK_RETRY);
        }
    }

    /// Records that a job is on this node.
    pub fn add(&self, job: u32, presence: Presence) -> io::Result<()> {
        fs::write(self.file(job), format!("{} {} {}", presence.restart, presence.client_pid, presence.by_plugin))
    }

    /// Returns a job's entry, if it has one.
    pub fn get(&self, job: u32) -> Option<Presence> {
        let text = fs::read_to_string(self.file(job)).ok()?;
        let mut fields = text.split(' ');
        let (restart, client_pid) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(Presence { restart, client_pid, by_plugin: fields.next()?.parse().ok()? })
    }

    /// Removes a job's entry, if it has one.
    pub fn remove(&self, job: u32) -> io::Result<()> {
        match fs::remove_file(self.file(job)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Whether the node is known to have no job.
    pub fn is_empty(&self) -> bool {
        let is_job = |entry: fs::DirEntry| entry.path().extension().is_some_and(|suffix| suffix == RUNNING);
        fs::read_dir(&self.path).is_ok_and(|entries| !entries.flatten().any(is_job))
    }

    /// Records whether jobs without directives need the mount.
    pub fn set_mount_required(&self, required: bool) -> io::Result<()> {
        if self.mount_required() == Some(required) {
            return Ok(());
        }
        fs::write(self.path.join(REQUIRED), required.to_string())
    }

    /// Whether jobs without directives need the mount; `None` if no Prolog has read a site configuration.
    pub fn mount_required(&self) -> Option<bool> {
        fs::read_to_string(self.path.join(REQUIRED)).ok()?.parse().ok()
    }

    fn file(&self, job: u32) -> PathBuf {
        self.path.join(format!("{job}.{RUNNING}"))
    }
}
