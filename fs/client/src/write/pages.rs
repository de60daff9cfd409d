//! Writes that come from the kernel's write-back of mapped files.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use forebay_types::{ByteRange, Errno, InodeId, LeaseMode};
use futures::FutureExt;
use futures::future::FusedFuture;

use super::merge::check_pages;
use crate::ClientError;
use crate::file::{File, FileState, Touch};
use crate::filesystem::Filesystem;
use crate::grants::Admission;
use crate::write_back::Pieces;

impl Filesystem {
    /// Buffers pages that the page cache writes back. `before` is what they held before the stores, and has their length.
    ///
    /// Like [`Self::write`], this delays its return while too much is dirty, which throttles the process that dirties
    /// the pages. It stops waiting when `let_go` completes; the data is then kept and flushed as soon as possible. It
    /// never requests the exclusive lease, because another client that wants the file may be waiting for these pages.
    /// Without that lease, the data is flushed in the background at once.
    ///
    /// # Errors
    /// Too much is dirty and the flush failed.
    pub async fn write_pages(
        &self,
        ino: InodeId,
        offset: u64,
        (before, data): (Bytes, Bytes),
        let_go: impl Future<Output = ()>,
    ) -> Result<(), ClientError> {
        check_pages(offset, (&before, &data))?;
        let file = self.files.get(ino);
        let (range, mut let_go) = (ByteRange::new(offset, data.len() as u64), pin!(let_go.fuse()));
        let mut pieces = |_: &mut FileState| Ok(vec![(offset, data.clone())]);
        tokio::select! {
            biased;
            buffers = self.admit_pages(&file, range, &mut pieces) => if !buffers {
                return Ok(());
            },
            () = &mut let_go => {}
        }
        let dirty = self.write_back.buffer_pages((ino, &mut file.lock()), offset, (&before, data));
        if self.write_back.must_throttle(dirty) && !let_go.is_terminated() {
            return self.flush_until(file, let_go).await;
        }
        if let_go.is_terminated() || self.shards.leases.mode(ino) != Some(LeaseMode::Exclusive) {
            self.write_back.flush_behind(file);
            return Ok(());
        }
        self.write_back.flush_if_over_limit(&file, dirty).await
    }

    /// Obtains space for mapped pages, and returns whether the caller must buffer them. Without a grant they are
    /// written through, and are lost if they do not fit: FUSE does not report a store, so it cannot fail.
    pub(super) async fn admit_pages(&self, file: &Arc<File>, range: ByteRange, data: &mut Pieces<'_>) -> bool {
        let written = match self.write_back.admit(file, range).await {
            Ok(Admission::Granted) => return true,
            Ok(admission) => self.write_back.write_through(file, (admission, Touch::by(None)), data).await,
            Err(error) => Err(error),
        };
        match written {
            Ok(()) => false,
            Err(error @ ClientError::Posix(Errno::Quota | Errno::NoSpace)) => {
                self.files.losses.report_data(file.ino, &mut file.lock(), error);
                false
            }
            // The kernel does not send them again, so an outage must not drop them.
            Err(_) => true,
        }
    }

    /// Flushes a file, waiting at most until `let_go` completes.
    async fn flush_until(&self, file: Arc<File>, let_go: impl Future<Output = ()>) -> Result<(), ClientError> {
        let this = self.clone();
        let told = tokio::spawn(async move { this.write_back.flush_file(&file).await });
        tokio::select! {
            flushed = told => flushed.unwrap_or(Ok(())),
            () = let_go => Ok(()),
        }
    }
}
