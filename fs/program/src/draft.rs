//! Replaces a file atomically and durably.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// A complete file that waits beside the one that it is to replace. Dropping it removes it.
pub struct Draft {
    file: File,
    /// `None` once it has been renamed.
    path: Option<PathBuf>,
    target: PathBuf,
}

impl Draft {
    /// Writes the new content of `target`, readable only by its owner.
    pub fn new(target: &Path, content: &[u8]) -> io::Result<Self> {
        let mut attempt = 0u64;
        loop {
            let path = target.with_added_extension(format!("{}-{attempt}.new", std::process::id()));
            match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
                // Another thread is writing it, or a killed process has left it.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => attempt += 1,
                opened => {
                    let mut draft = Self { file: opened?, path: Some(path), target: target.to_owned() };
                    draft.file.write_all(content)?;
                    draft.file.sync_data()?;
                    return Ok(draft);
                }
            }
        }
    }

    /// Gives it the owner, group and mode of `model`, or else `mode` if that file does not exist. The umask is ignored.
    pub fn like(self, model: &Path, mode: u32) -> io::Result<Self> {
        match model.metadata() {
            Ok(model) => {
                fchown(&self.file, Some(model.uid()), Some(model.gid()))?;
                self.file.set_permissions(model.permissions())?;
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.file.set_permissions(Permissions::from_mode(mode))?;
            }
            Err(error) => return Err(error),
        }
        Ok(self)
    }

    /// Puts it in the target's place. A target that is a symbolic link is replaced, not followed.
    pub fn commit(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        if let Some(path) = &self.path {
            fs::rename(path, &self.target)?;
        }
        self.path = None;
        sync_folder(&self.target)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // The error to report is the one that has kept it from being committed.
            let _ = fs::remove_file(path);
        }
    }
}

/// Makes the directory entry of `path` durable.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
#[path = "draft_tests.rs"]
mod tests;
