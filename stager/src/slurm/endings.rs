//! Endings of jobs that the controller has forgotten, from the job completion hook's files or from `sacct`.
//!
//! Both give a line for each attempt, `job id|submit time|user id|state|nodes`. No user controls any of these fields.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::PathBuf;

use crate::core::{SlurmJob, SlurmState};

/// The columns of such a line, by their names for `sacct --format`.
pub(super) const SACCT_FORMAT: &str = "--format=JobIDRaw,Submit,UID,State,NodeList";

/// The directory that the completion hook writes to; see [`forebay_control::stager::endings_dir`].
#[derive(Clone, Debug)]
pub(super) struct EndingFiles {
    dir: PathBuf,
}

impl EndingFiles {
    /// Creates the directory if it is missing.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        fs::set_permissions(&dir, Permissions::from_mode(0o700))?;
        Ok(Self { dir })
    }

    /// Gives the directory to `SlurmUser`, the account that runs the hook.
    pub fn chown_to(&self, uid: u32) -> io::Result<()> {
        chown(&self.dir, Some(uid), None)
    }

    /// Creates the job's file, which makes the hook record its ending. The directory's mode keeps other users out.
    pub fn create(&self, job: u32) -> io::Result<()> {
        match OpenOptions::new().write(true).create_new(true).open(self.file(job)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created?.set_permissions(Permissions::from_mode(0o666)),
        }
    }

    /// Removes the job's file, if it has one.
    pub fn remove(&self, job: u32) -> io::Result<()> {
        match fs::remove_file(self.file(job)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// The lines recorded for the job.
    pub fn read(&self, job: u32) -> String {
        fs::read_to_string(self.file(job)).unwrap_or_default()
    }

    fn file(&self, job: u32) -> PathBuf {
        self.dir.join(job.to_string())
    }
}

/// One recorded attempt.
struct Attempt<'a> {
    submit_s: u64,
    state: &'a str,
    nodes: &'a str,
}

/// Parses a line, if it is complete and belongs to this job id and user.
fn attempt<'a>(line: &'a str, of: &SlurmJob) -> Option<Attempt<'a>> {
    let mut fields = line.strip_suffix('\n')?.split('|');
    fields.next()?.parse().ok().filter(|job: &u32| *job == of.job)?;
    let submit_s = fields.next()?.parse().ok()?;
    fields.next()?.parse().ok().filter(|uid: &u32| *uid == of.uid)?;
    // sacct prints "CANCELLED by 1000".
    let state = fields.next()?.split(' ').next()?;
    let nodes = fields.next()?;
    Some(Attempt { submit_s, state, nodes: if matches!(nodes, "None assigned" | "(null)") { "" } else { nodes } })
}

/// The final entry of the job that was last seen as `seen`, if `lines` record its ending.
///
/// Both a requeue and the reuse of an id change the submit time. A later submit time therefore counts as the same job
/// only if it follows a state that Slurm requeues from.
pub(super) fn final_entry(lines: &str, seen: &SlurmJob) -> Option<SlurmJob> {
    let mut attempts: Vec<Attempt<'_>> = lines.split_inclusive('\n').filter_map(|line| attempt(line, seen)).collect();
    attempts.sort_by_key(|attempt| attempt.submit_s);
    let (mut submit_s, mut state, mut nodes) = (seen.submit_s, "", seen.nodes.as_str());
    for attempt in attempts.iter().filter(|attempt| attempt.submit_s >= seen.submit_s) {
        if attempt.submit_s != submit_s && !matches!(state, "REQUEUED" | "PENDING" | "NODE_FAIL" | "PREEMPTED") {
            break;
        }
        (submit_s, state) = (attempt.submit_s, attempt.state);
        if !attempt.nodes.is_empty() {
            nodes = attempt.nodes;
        }
    }
    let state = SlurmState::from_word(state).filter(|state| state.ending().is_some())?;
    Some(SlurmJob { state, nodes: nodes.to_owned(), ..seen.clone() })
}

/// What `scontrol show config` says about recording endings.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Recording {
    /// The id of `SlurmUser`.
    pub slurm_uid: u32,
    /// Whether the completion hook or slurmdbd is configured.
    pub configured: bool,
}

impl Recording {
    /// Parses the configuration; `None` if it has no `SlurmUser`.
    pub fn parse(config: &str) -> Option<Self> {
        let value = |key: &str| {
            let mut pairs = config.lines().filter_map(|line| line.split_once('='));
            pairs.find(|(name, _)| name.trim() == key).map_or("", |(_, value)| value.trim())
        };
        let slurm_uid = value("SlurmUser").rsplit_once('(')?.1.strip_suffix(')')?.parse().ok()?;
        let has_hook = value("JobCompType").ends_with("script") && value("JobCompLoc").ends_with("epilog");
        Some(Self { slurm_uid, configured: has_hook || value("AccountingStorageType").ends_with("slurmdbd") })
    }
}

#[cfg(test)]
#[path = "endings_tests.rs"]
mod tests;
