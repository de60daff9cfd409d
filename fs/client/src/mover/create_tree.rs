//! Creates a small tree with one mutation.

use forebay_types::{Cred, InodeId, limits};
use forebay_wire::meta::{MutateOp, TreeEntry};

use super::MoverOps;
use crate::ClientError;

impl MoverOps<'_> {
    /// Durably creates all `entries` in a directory, or none. Returns false if the caller must create them one by one,
    /// which also gives the reason: a name exists, or there are too many.
    pub async fn create_tree(self, parent: InodeId, entries: Vec<TreeEntry>) -> Result<bool, ClientError> {
        let shards = &self.fs.shards;
        if entries.len() > limits::FILES_PER_COMMIT {
            return Ok(false);
        }
        let top = entries.iter().filter(|entry| entry.below.is_none());
        let _changes: Vec<_> = top.map(|entry| shards.leases.change(parent, &entry.name)).collect();
        match shards.mutate(parent.shard(), &Cred::ROOT, MutateOp::CreateTree { parent, entries }).await {
            Ok(_) => Ok(true),
            Err(ClientError::Posix(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
