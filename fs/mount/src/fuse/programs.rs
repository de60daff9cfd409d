//! `ETXTBSY` across nodes: no node writes a program that another runs, or runs one that another writes.
//!
//! The kernel keeps a running program open, through a handle with [`RUNS`]. The first open of either kind has the shard
//! ask the other nodes that have the file open. So nothing needs to be reclaimed, and a silent node blocks nothing.

use std::sync::{Arc, Mutex};

use forebay_client::ClientError;
use forebay_fuse::abi::Handle;
use forebay_types::{Errno, InodeId};

use super::kernel::lock;
use super::{Ops, Outcome, RUNS, writes};

pub(super) struct Programs {
    /// The opens that are being checked and have no handle yet, each with whether it is to run the file.
    opening: Mutex<Vec<(InodeId, bool)>>,
    /// File servers keep descriptors open long after their clients, so their writers do not count.
    pub is_exported: bool,
}

impl Programs {
    pub fn new(is_exported: bool) -> Self {
        Self { opening: Mutex::default(), is_exported }
    }
}

/// Stands for an open until that has its handle. Closes the file unless the open was admitted.
pub(super) struct Opening {
    ops: Arc<Ops>,
    of: (InodeId, bool),
    is_admitted: bool,
}

impl Drop for Opening {
    fn drop(&mut self) {
        lock(&self.ops.programs.opening).extract_if(.., |of| *of == self.of).next();
        if let (false, Ok(runtime)) = (self.is_admitted, tokio::runtime::Handle::try_current()) {
            let (fs, ino) = (self.ops.fs.clone(), self.of.0);
            runtime.spawn(async move { fs.release(ino).await });
        }
    }
}

/// The errno for the kernel, if an error of this module's checks means that the file is in use.
pub(super) fn text_busy(error: &ClientError) -> Option<forebay_fuse::Errno> {
    matches!(error, ClientError::Posix(Errno::Busy)).then_some(forebay_fuse::Errno::ETXTBSY)
}

impl Ops {
    fn has_handle(&self, ino: InodeId, run: bool) -> bool {
        self.open_files.openers(ino).iter().any(|(handle, _)| if run { handle.0 & RUNS != 0 } else { writes(*handle) })
    }

    /// Whether a use must be checked: the file may be a program, and this node has not passed the same check.
    fn needs_check(&self, ino: InodeId, run: bool) -> bool {
        (run || self.fs.cached_attr(ino).is_none_or(|attr| attr.mode & 0o111 != 0)) && !self.has_handle(ino, run)
    }

    /// Checks a file that was just opened for `handle`, and closes it if that fails. Keep the result until the handle exists.
    pub(super) async fn check_open(self: &Arc<Self>, ino: InodeId, handle: Handle) -> Outcome<Option<Opening>> {
        let run = handle.0 & RUNS != 0;
        if !(run || writes(handle)) || !self.needs_check(ino, run) {
            return Ok(None);
        }
        lock(&self.programs.opening).push((ino, run));
        let mut opening = Opening { ops: self.clone(), of: (ino, run), is_admitted: false };
        Box::pin(self.fs.check_use(ino, run)).await?;
        opening.is_admitted = true;
        Ok(Some(opening))
    }

    /// Checks a file that is about to be truncated, or that a create has found.
    pub(super) async fn check_change(&self, ino: InodeId) -> Outcome<()> {
        if self.needs_check(ino, false) { Box::pin(self.fs.check_use(ino, false)).await } else { Ok(()) }
    }

    /// Whether an application runs the file, or else has it open for writing.
    pub(super) async fn is_used(&self, ino: InodeId, run: bool) -> bool {
        let is_open = || lock(&self.programs.opening).contains(&(ino, run)) || self.has_handle(ino, run);
        if (self.programs.is_exported && !run) || !is_open() {
            return false;
        }
        self.until_released(ino).await;
        is_open()
    }
}
