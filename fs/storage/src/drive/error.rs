//! Errors from opening and using a drive.

use std::io;
use std::path::PathBuf;

use forebay_drive::{LayoutError, SuperblockError};
use forebay_types::{Epoch, StripeId, Uuid};

/// Why a drive could not be created or opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or this one, has the drive open.
    #[error("drive {} is in use by {}: stop that forebayd first", path.display(), holder(*process))]
    InUse {
        /// Path of the drive.
        path: PathBuf,
        /// The id of the process that holds the lock, if the kernel reports it.
        process: Option<u32>,
    },
    /// The path already exists, or the block device already holds a drive.
    #[error("{} already exists: choose another path, or remove it if nothing in it is needed", path.display())]
    Exists { path: PathBuf },
    /// The drive does not belong to this host.
    #[error(
        "{} is drive {drive} of cluster {cluster}, which does not belong to this host: return it to its host, or wipe it if nothing on it is needed; if this host has lost its directory, see 'forebay cluster recover --help'", path.display()
    )]
    NotOurs {
        path: PathBuf,
        /// The drive UUID in the superblock.
        drive: Uuid,
        /// The cluster UUID in the superblock.
        cluster: Uuid,
    },
    /// A block device holds data that is not a drive.
    #[error("{} is not empty: {}", path.display(), forebay_types::device::NOT_BLANK_REMEDY)]
    NotEmpty {
        /// Path of the device.
        path: PathBuf,
    },
    /// The kernel uses the block device.
    #[error("{} is mounted, or in use as a drive, volume, array or swap space: choose another device", path.display())]
    Claimed {
        /// Path of the device.
        path: PathBuf,
    },
    /// The path does not exist.
    #[error("drive {} does not exist: check the path and that its disk is mounted", path.display())]
    Missing { path: PathBuf },
    /// Neither superblock can be used.
    #[error("drive {}: {reason}: {}", path.display(), remedy(reason))]
    Superblock {
        /// Path of the drive.
        path: PathBuf,
        /// What is wrong.
        reason: SuperblockError,
    },
    /// The drive belongs to another cluster.
    #[error(
        "drive {} belongs to cluster {found}, not to {wanted}: give this forebayd the right drive, or remove the file if that cluster is gone", path.display()
    )]
    WrongCluster {
        /// Path of the drive.
        path: PathBuf,
        /// The cluster in the superblock.
        found: Uuid,
        /// The cluster it was opened for.
        wanted: Uuid,
    },
    /// The file is shorter than when it was created.
    #[error(
        "drive {} has {found_bytes} bytes and was created with {wanted_bytes}: it has been truncated; restore it from a copy, or remove it and add a new drive, whose chunks are then rebuilt from parity", path.display()
    )]
    Truncated {
        /// Path of the drive.
        path: PathBuf,
        /// The current size, in bytes.
        found_bytes: u64,
        /// The required size, in bytes.
        wanted_bytes: u64,
    },
    /// The drive size or segment size is invalid.
    #[error("drive {}: {reason}", path.display())]
    Layout {
        /// Path of the drive.
        path: PathBuf,
        /// What is wrong.
        reason: LayoutError,
    },
    /// A system call failed.
    #[error("drive {}: cannot {action}: {source}", path.display())]
    Io {
        /// Path of the drive.
        path: PathBuf,
        /// The action that failed.
        action: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}

fn holder(process: Option<u32>) -> String {
    process.map_or_else(|| "another process".to_owned(), |process| format!("process {process}"))
}

fn remedy(reason: &SuperblockError) -> &'static str {
    match reason {
        SuperblockError::NotADrive => {
            "check the path; where its disk was replaced, remove the drive ('forebay cluster drive remove') and start forebayd again"
        }
        SuperblockError::Version { .. } => "use the release that wrote it, or a later one that reads both",
        SuperblockError::Damaged => "replace the drive; its chunks are rebuilt from parity",
    }
}

/// Why a drive request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DriveError {
    /// The chunk is not on the drive.
    #[error("{stripe} chunk {index} is not on this drive")]
    NotFound {
        stripe: StripeId,
        /// Index of the chunk in the stripe.
        index: u8,
    },
    /// The chunk failed verification.
    #[error("{stripe} chunk {index} is corrupt from block {block} on")]
    Corrupt {
        stripe: StripeId,
        /// Index of the chunk in the stripe.
        index: u8,
        /// First bad block of the chunk.
        block: u32,
    },
    /// The drive is full.
    #[error("drive {} is full", path.display())]
    NoSpace {
        /// Path of the drive.
        path: PathBuf,
    },
    /// The drive holds different data for the chunk, written under a later map.
    #[error("{stripe} chunk {index} was already written under map {held}: refetch the map")]
    StaleEpoch {
        stripe: StripeId,
        /// Index of the chunk in the stripe.
        index: u8,
        /// The epoch of the stored chunk.
        held: Epoch,
    },
    /// The request is invalid, which is a bug in the caller.
    #[error("bad chunk request: {reason}")]
    Invalid {
        /// What is wrong.
        reason: &'static str,
    },
    /// The device failed.
    #[error("drive {} failed: {reason}", path.display())]
    Failed {
        /// Path of the drive.
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// An operation of the device is overdue.
    #[error("drive {} did not answer within {} seconds; it is used again when it does", path.display(), super::IO_DEADLINE.as_secs())]
    Stalled { path: PathBuf },
    /// The drive has been shut down.
    #[error("drive {} is closed", path.display())]
    Closed {
        /// Path of the drive.
        path: PathBuf,
    },
}
