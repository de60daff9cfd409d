//! Writes that come from the kernel's write-back of mapped files.

use std::sync::Arc;

use bytes::Bytes;
use forebay_types::{InodeId, LeaseMode};
use tokio::sync::oneshot;

use super::check_end;
use crate::ClientError;
use crate::file::File;
use crate::filesystem::Filesystem;

impl Filesystem {
    /// Buffers data that the page cache writes back.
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
        data: Bytes,
        let_go: impl Future<Output = ()>,
    ) -> Result<(), ClientError> {
        check_end(offset, data.len())?;
        let file = self.files.get(ino);
        let dirty = self.write_back.buffer_data(&mut file.lock(), offset, (None, data));
        if self.write_back.must_throttle(dirty) {
            return self.flush_until(file, let_go).await;
        }
        if self.shards.leases.mode(ino) != Some(LeaseMode::Exclusive) {
            self.write_back.flush_behind(file);
            return Ok(());
        }
        self.write_back.flush_if_over_limit(&file, dirty).await
    }

    /// Flushes a file, waiting at most until `let_go` completes. A later failure is stored for the next caller.
    async fn flush_until(&self, file: Arc<File>, let_go: impl Future<Output = ()>) -> Result<(), ClientError> {
        let (tell, told) = oneshot::channel();
        let this = self.clone();
        tokio::spawn(async move {
            if let Err(Err(error)) = tell.send(this.write_back.flush_file(&file).await) {
                file.lock().error = Some(error);
            }
        });
        tokio::select! {
            flushed = told => flushed.unwrap_or(Ok(())),
            () = let_go => Ok(()),
        }
    }
}
