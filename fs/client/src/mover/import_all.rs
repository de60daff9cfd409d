//! Creates several imported files with one mutation for each shard.

use std::collections::BTreeMap;

use forebay_types::{Cred, ShardId};
use forebay_wire::meta::{MutateOp, NewFile};

use super::MoverOps;

impl MoverOps<'_> {
    /// [`Self::import`] for up to [`forebay_types::limits::FILES_PER_COMMIT`] files. Returns for each whether it is
    /// known to have been created. The files of one shard fail together, for example if one name exists; importing
    /// them one by one then gives the reason.
    pub async fn import_all(self, files: Vec<NewFile>) -> Vec<bool> {
        let mut created = vec![false; files.len()];
        // The reply does not name the new inodes, which a client's copy of a delegated directory would need.
        if self.fs.shards.cluster.options().delegate {
            return created;
        }
        let leases = &self.fs.shards.leases;
        let mut by_shard: BTreeMap<ShardId, (Vec<usize>, Vec<NewFile>)> = BTreeMap::new();
        for (index, file) in files.into_iter().enumerate() {
            let parent = leases.parts.place(file.parent, &file.name);
            let (indexes, files) = by_shard.entry(parent.shard()).or_default();
            indexes.push(index);
            files.push(NewFile { parent, ..file });
        }
        let mut commits = Vec::new();
        for (shard, (indexes, files)) in by_shard {
            commits.push(async move {
                let _changes: Vec<_> = files.iter().map(|file| leases.change(file.parent, &file.name)).collect();
                let reply = self.fs.shards.mutate(shard, &Cred::ROOT, MutateOp::CreateAll { files }).await;
                if reply.is_ok() { indexes } else { Vec::new() }
            });
        }
        for index in futures::future::join_all(commits).await.into_iter().flatten() {
            created[index] = true;
        }
        created
    }
}
