//! Finds unused files, and purges them.
//!
//! A file goes through three steps, each with a wait before the next: a [`pass`] lists it and its owner gets a mail; a
//! later pass moves it into the [`store`], from where [`requests`] can restore it; and then it is removed. The filesystem
//! holds all state. Storage hosts take the steps, and the stager sends the mails.
//!
//! Invariants:
//!
//! * A file is moved only if a list that was mailed has it, and the walk finds it unused and unprotected again.
//! * A file's path is stored before the file is moved. It returns there if it is open or written before its removal.
//! * Every age and wait is measured with the [`clock`], which does not count jumps.
#![forbid(unsafe_code)]

pub mod clock;
pub mod exempt;
pub mod pass;
pub mod requests;
pub mod store;
pub mod usage;
pub mod walk;

use forebay_client::ClientError;
use forebay_types::Errno;

/// Turns the error for a missing file or attribute into `None`.
fn unless_gone<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Posix(Errno::NoEntry | Errno::NoData | Errno::Stale)) => Ok(None),
        result => result.map(Some),
    }
}

fn names_of(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty())
}

/// Splits an absolute path into its directory, which is empty for the root, and its name.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().rposition(|byte| *byte == b'/').map_or((&[], path), |at| (&path[..at], &path[at + 1..]))
}

/// Whether `path` is `top` or lies below it.
fn is_within(path: &[u8], top: &str) -> bool {
    let mut names = names_of(path);
    names_of(top.as_bytes()).all(|name| names.next() == Some(name))
}
