//! Why a restart failed.

use std::io;
use std::path::PathBuf;

use forebay_client::ClientError;

use crate::umount::SyncError;

/// Why `forebay local restart` failed.
#[derive(Debug, thiserror::Error)]
pub enum RestartError {
    /// There is no such mount.
    #[error(transparent)]
    Mounts(#[from] SyncError),
    /// The mount's client does not take the request.
    #[error("cannot restart the client of {}: {}: {cause}; {remedy}", mountpoint.display(), socket.display())]
    Call {
        mountpoint: PathBuf,
        /// The mount's restart socket.
        socket: PathBuf,
        cause: io::Error,
        /// What to do.
        remedy: &'static str,
    },
    /// The client has refused, or has gone back to its program.
    #[error("the client of {} is not restarted, and its previous program still serves the mount: {text}", mountpoint.display())]
    Refused {
        mountpoint: PathBuf,
        /// The cause and the remedy.
        text: String,
    },
}

/// Why a daemon goes on serving with its own program.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{} cannot take over: {reason}; correct that, or name another forebay-client with --program", program.display())]
    Program { program: PathBuf, reason: String },
    #[error("the new client has other mount options, or another filesystem; end the running one first")]
    OtherMount,
    #[error("cannot flush: {0}; see 'forebay status', and try again")]
    Flush(#[from] ClientError),
    #[error("it has waited {seconds} s for {what}; try again when the node is less busy")]
    Busy { what: String, seconds: u64 },
    #[error("cannot pass the mount's state on: {0}; check the client's limits on memory and open files")]
    Save(#[from] io::Error),
}
