//! The flush that a shard's leader requests before a snapshot. All leases are kept.

use forebay_types::ShardId;
use futures::StreamExt;

use super::FILES_AT_ONCE;
use super::WriteBack;

impl WriteBack {
    /// Sends a shard every write and operation that has returned so far, under any kind of lease. Returns whether that
    /// succeeded.
    pub(crate) async fn flush_for_snapshot(&self, shard: ShardId) -> bool {
        // Clean files are included: a truncation may have dropped their data, and holds the flush lock until it is done.
        let mut files = self.files.all();
        files.retain(|file| file.ino.shard() == shard);
        let flushes = futures::stream::iter(files).map(|file| async move {
            let Err(error) = self.flush_file(&file).await else { return true };
            tracing::warn!(ino = %file.ino, %error, "cannot write back dirty data for a snapshot");
            false
        });
        let results: Vec<bool> = flushes.buffer_unordered(FILES_AT_ONCE).collect().await;
        // The log comes last, because a flush in a delegated directory only adds to it.
        if let Err(error) = self.shards.log().send().await {
            tracing::warn!(%shard, %error, "cannot send the operation log for a snapshot");
            return false;
        }
        !results.contains(&false)
    }
}
