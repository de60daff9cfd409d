//! The flush that a shard's leader requests before a snapshot or an export, and after an outage. All leases are kept.
//!
//! A failure is no warning here: the leader asks again, and a copy that would lack the data fails and names the node.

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
            tracing::info!(ino = %file.ino, %error, "cannot write back dirty data at a shard's request");
            false
        });
        let results: Vec<bool> = flushes.buffer_unordered(FILES_AT_ONCE).collect().await;
        // The log comes last, because a flush in a delegated directory only adds to it.
        if let Err(error) = self.shards.log().send().await {
            tracing::info!(%shard, %error, "cannot send the operation log at a shard's request");
            return false;
        }
        !results.contains(&false)
    }
}
