//! Finds and loads the verbs library.
//!
//! The daemons run as root, so neither the environment nor the loader's search path chooses the file. It is looked
//! for at fixed places, and refused if a user who could not also replace the program could replace it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::error::VerbsError;
use crate::table::{Entry, SYMBOL, Table, VERSION};

/// File name of the verbs library.
pub const LIBRARY: &str = "libforebay_verbs.so";
/// Searched after the program's own directory and `../lib/forebay` from there.
const SYSTEM_DIRECTORIES: [&str; 2] = ["/usr/local/lib/forebay", "/usr/lib/forebay"];

/// Checks that the kernel offers an RDMA device. This reads one directory and loads nothing.
pub fn find_device() -> Result<(), VerbsError> {
    let entries = std::fs::read_dir("/sys/class/infiniband_verbs").into_iter().flatten().flatten();
    if !entries.map(|entry| entry.file_name()).any(|name| name.as_encoded_bytes().starts_with(b"uverbs")) {
        return Err(VerbsError::NoDevice);
    }
    if Path::new("/dev/infiniband/rdma_cm").exists() { Ok(()) } else { Err(VerbsError::NoConnectionSetup) }
}

/// Loads the library for the rest of the process's life.
pub(crate) fn load() -> Result<&'static Table, VerbsError> {
    let program = std::env::current_exe().ok();
    let beside = program.as_deref().and_then(Path::parent);
    let prefixed = beside.and_then(Path::parent).map(|prefix| prefix.join("lib/forebay"));
    let mut directories: Vec<PathBuf> = beside.map(Path::to_owned).into_iter().chain(prefixed).collect();
    directories.extend(SYSTEM_DIRECTORIES.map(PathBuf::from));
    let mut owners = vec![0, nix::unistd::geteuid().as_raw()];
    owners.extend(std::fs::metadata("/proc/self/exe").map(|program| program.uid()));
    open(&find(&directories, &owners)?)
}

/// The real path of the first library in `directories`, if only `owners` can change it.
fn find(directories: &[PathBuf], owners: &[u32]) -> Result<PathBuf, VerbsError> {
    let Some(library) = directories.iter().find_map(|directory| directory.join(LIBRARY).canonicalize().ok()) else {
        let names: Vec<String> = directories.iter().map(|directory| directory.display().to_string()).collect();
        return Err(VerbsError::NoLibrary { searched: names.join(", ") });
    };
    // The link's own directory counts too: it decides which of the trusted files is loaded.
    let named = directories.iter().find(|directory| directory.join(LIBRARY).exists());
    let named = named.and_then(|directory| directory.canonicalize().ok()).unwrap_or_default();
    let is_safe = |path: &Path| {
        path.metadata().is_ok_and(|found| {
            // In a sticky directory such as /tmp, others cannot replace an entry that an owner has made.
            let guarded = found.is_dir() && found.mode() & libc::S_ISVTX != 0 && path != named;
            owners.contains(&found.uid()) && (found.mode() & 0o022 == 0 || guarded)
        })
    };
    match library.ancestors().chain(named.ancestors()).find(|path| !is_safe(path)) {
        Some(path) => Err(VerbsError::Untrusted { library: library.clone(), path: path.to_owned() }),
        None => Ok(library.clone()),
    }
}

fn open(path: &Path) -> Result<&'static Table, VerbsError> {
    let refused = |error: libloading::Error| VerbsError::Load { library: path.to_owned(), reason: error.to_string() };
    // SAFETY: the file is trusted to be our library, whose export has the type `Entry`. Every version's table begins
    // with its version, and the rest is used only if that matches. The library is never unloaded.
    unsafe {
        let library = libloading::Library::new(path).map_err(refused)?;
        let entry = *library.get::<Entry>(SYMBOL).map_err(refused)?;
        let table = entry();
        let theirs = table.cast::<u32>().read();
        if theirs != VERSION {
            return Err(VerbsError::Version { library: path.to_owned(), theirs, ours: VERSION });
        }
        std::mem::forget(library);
        Ok(&*table)
    }
}

#[cfg(test)]
#[path = "library_tests.rs"]
mod tests;
