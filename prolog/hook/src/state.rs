//! Job state files, which pass Prolog's result to the SPANK plugin. There is one per job, readable only by root.
//!
//! Files are replaced atomically, by writing a temporary file and renaming it. The directory has mode 0700 and the
//! files 0600. Symlinks are not followed, and a file that another user owns is rejected.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;

use forebay_control::node::JobState;
use forebay_program::draft::Draft;
use nix::fcntl::OFlag;
use nix::unistd::geteuid;

/// Maximum size of a state file, in bytes.
pub const MAX_STATE_BYTES: u64 = 1 << 20;

/// A state file that cannot be written, read or removed.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A system call failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// File or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// The file or directory belongs to another user.
    #[error("{} belongs to user {uid}, not to root: it is not used; remove it", path.display())]
    Stranger {
        /// File or directory.
        path: PathBuf,
        uid: u32,
    },
    /// The file is too large or is not a valid job state.
    #[error("{} is not a valid job state file ({reason}); the Prolog and the SPANK plugin must be the same version", path.display())]
    Garbled {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

/// The directory of job state files.
#[derive(Clone, Debug)]
pub struct StateDir {
    path: PathBuf,
}

impl StateDir {
    /// Uses the directory at `path`. [`StateDir::write`] creates it if necessary.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the path of a job's state file.
    pub fn file(&self, job: u32) -> PathBuf {
        self.path.join(format!("{job}.json"))
    }

    /// Writes a job's state, replacing an older one.
    pub fn write(&self, job: u32, state: &JobState) -> Result<(), StateError> {
        self.prepare()?;
        let target = self.file(job);
        let garbled = |reason| StateError::Garbled { path: target.clone(), reason };
        let bytes = serde_json::to_vec(state).map_err(|e| garbled(e.to_string()))?;
        if bytes.len() as u64 > MAX_STATE_BYTES {
            return Err(garbled(format!("{} bytes, more than {MAX_STATE_BYTES}", bytes.len())));
        }
        Draft::new(&target, &bytes).and_then(Draft::commit).map_err(|source| StateError::Io { path: target, source })
    }

    /// Reads a job's state; `None` if it has none.
    pub fn read(&self, job: u32) -> Result<Option<JobState>, StateError> {
        let path = self.file(job);
        let fail = |source| StateError::Io { path: path.clone(), source };
        let file = match OpenOptions::new().read(true).custom_flags(OFlag::O_NOFOLLOW.bits()).open(&path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(fail(e)),
        };
        let owner = file.metadata().map_err(fail)?.uid();
        if owner != geteuid().as_raw() {
            return Err(StateError::Stranger { path, uid: owner });
        }
        let mut bytes = Vec::new();
        file.take(MAX_STATE_BYTES + 1).read_to_end(&mut bytes).map_err(fail)?;
        if bytes.len() as u64 > MAX_STATE_BYTES {
            return Err(StateError::Garbled { path, reason: format!("more than {MAX_STATE_BYTES} bytes") });
        }
        serde_json::from_slice(&bytes).map(Some).map_err(|e| StateError::Garbled { path, reason: e.to_string() })
    }

    /// Removes a job's state, if there is one.
    pub fn remove(&self, job: u32) -> Result<(), StateError> {
        let path = self.file(job);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(StateError::Io { path, source: e }),
            _ => Ok(()),
        }
    }

    /// Removes a job's state unless it belongs to a later attempt: a late Epilog must not remove the state of a running
    /// job. An unreadable state is useless and is removed.
    pub fn remove_unless_newer(&self, job: u32, restart: u32) -> Result<(), StateError> {
        match self.read(job) {
            Ok(Some(state)) if state.restart > restart => Ok(()),
            _ => self.remove(job),
        }
    }

    /// Creates the directory if necessary, checks its owner and corrects its mode.
    pub(crate) fn prepare(&self) -> Result<(), StateError> {
        let fail = |source| StateError::Io { path: self.path.clone(), source };
        if let Some(parent) = self.path.parent().filter(|p| !p.as_os_str().is_empty()) {
            DirBuilder::new().recursive(true).mode(0o755).create(parent).map_err(fail)?;
        }
        match DirBuilder::new().mode(0o700).create(&self.path) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(fail(e)),
            _ => {}
        }
        let metadata = fs::symlink_metadata(&self.path).map_err(fail)?;
        if !metadata.is_dir() {
            return Err(fail(io::ErrorKind::NotADirectory.into()));
        }
        if metadata.uid() != geteuid().as_raw() {
            return Err(StateError::Stranger { path: self.path.clone(), uid: metadata.uid() });
        }
        if metadata.mode() & 0o777 != 0o700 {
            fs::set_permissions(&self.path, Permissions::from_mode(0o700)).map_err(fail)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
