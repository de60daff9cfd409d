//! Asks for the split of directories in which this client would overload one shard.

use std::time::Duration;

use forebay_types::{Cred, InodeId};
use forebay_wire::level::Level;
use forebay_wire::meta::{MutateOp, ReadOp, SplitReason};

use crate::ClientError;
use crate::shard::Shards;

/// How long a create waits for the split of its directory.
const CREATE_WAIT: Duration = Duration::from_secs(2);
/// How long the subdirectories of a directory are made on its shard while it is being split.
const TREE_WAIT: Duration = Duration::from_secs(20);

impl Shards {
    /// Requests the split that should precede `op`, if any. Fails with [`ClientError::Split`] if `op` may now belong
    /// to another partition.
    pub(super) async fn split_before(&self, cred: &Cred, op: &MutateOp) -> Result<(), ClientError> {
        match self.delegations().begin_split(op) {
            None => Ok(()),
            // The caller does not wait: its kernel has locked the directory, which delays the end of the delegation.
            Some((dir, reason @ SplitReason::Tree)) => {
                let (this, cred) = (self.clone(), cred.clone());
                tokio::spawn(async move {
                    this.request_split(&cred, dir, reason, TREE_WAIT).await;
                    this.delegations().end_split();
                });
                Ok(())
            }
            Some((dir, reason)) => match Box::pin(self.request_split(cred, dir, reason, CREATE_WAIT)).await {
                true => Err(ClientError::Split { dir }),
                false => Ok(()),
            },
        }
    }

    /// Returns whether the directory has been split since this client last heard of it.
    async fn request_split(&self, cred: &Cred, dir: InodeId, reason: SplitReason, wait: Duration) -> bool {
        let parts = &self.leases.parts;
        if self.cluster.level() < Level::FIVE || parts.layout(parts.home(dir)).is_some() {
            return false;
        }
        let asked = tokio::time::timeout(wait, self.read(dir.shard(), cred, ReadOp::Split { dir, reason })).await;
        matches!(asked, Ok(Err(ClientError::Split { .. })))
    }
}
