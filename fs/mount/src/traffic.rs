//! Counts the bytes that applications read and write, by the path they take into the daemon.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use crate::Accounting;

/// Bytes read and written since the mount began. Reads that the kernel's page cache serves never reach the daemon.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Through FUSE requests of the main mount.
    pub fuse_bytes: AtomicU64,
    /// Through FUSE requests of the dataset mount.
    pub dataset_mount_bytes: AtomicU64,
    /// Through shared-memory channels.
    pub channel_bytes: AtomicU64,
    /// The counts by job and user. It stays unset with `accounting=off`.
    pub accounting: OnceLock<Arc<Accounting>>,
}
