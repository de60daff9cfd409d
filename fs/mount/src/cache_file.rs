//! Creates the file that holds a mount's read cache.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::MountError;

/// Creates a file in `dir` and allocates `bytes` for it. It is unlinked before this returns, so no other process can
/// open it and its space is freed however the mount ends.
pub fn make(dir: &Path, bytes: u64) -> Result<File, MountError> {
    let path = dir.join(format!(".forebay-read-cache-{}", std::process::id()));
    let failed = |source| MountError::Cache { dir: dir.into(), source };
    // Remove a file left by an earlier daemon with the same pid that died between creating and unlinking it.
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let file = forebay_direct::open(&path, true).map_err(failed)?;
    std::fs::remove_file(&path).map_err(failed)?;
    forebay_direct::allocate(&file, bytes).map_err(failed)?;
    Ok(file)
}

#[cfg(test)]
#[path = "cache_file_tests.rs"]
mod tests;
