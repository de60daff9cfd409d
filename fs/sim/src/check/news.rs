//! Events that the first replica to apply an entry reports to the data-path oracle.

use std::collections::BTreeMap;

use forebay_cluster::Cluster;
use forebay_env::Kv;
use forebay_meta::{Applied, Effect, Entry, Input, Shard};
use forebay_types::{FsId, InodeId, OpId, StripeId};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::{MetaReply, MutateOp, Mutation};

/// An applied change that the oracle must know of.
pub(crate) enum AppliedChange {
    /// A mutation was applied, or its reply was repeated.
    AppliedMutation(Box<AppliedMutation>),
    /// These stripes were fully erased.
    Erased(Vec<StripeId>),
    /// The cluster group committed a new map.
    Map(Box<ClusterMap>),
}

/// A mutation with its reply, and the resulting versions of the files whose data it changed.
pub(crate) struct AppliedMutation {
    pub mutation: Mutation,
    pub reply: MetaReply,
    pub versions: Vec<(InodeId, u64)>,
}

/// Returns the files whose data or extent map a mutation changes.
fn files_of(op: &MutateOp) -> Vec<InodeId> {
    match op {
        MutateOp::Commit { ino, .. } | MutateOp::Exchange { ino, .. } | MutateOp::SetAttr { ino, .. } => vec![*ino],
        MutateOp::Share(shared) | MutateOp::ShareHotCopy(shared) => vec![shared.ino],
        MutateOp::CommitAll { files, .. } => files.iter().map(|file| file.ino).collect(),
        _ => Vec::new(),
    }
}

impl AppliedMutation {
    /// Builds the event from the shard that just applied the mutation.
    pub fn of<K: Kv>(shard: &Shard<K>, mutation: &Mutation, reply: &MetaReply) -> Self {
        let attr = |fs: FsId, ino| shard.attr(fs, ino).expect("store failed");
        let version = |ino| attr(mutation.fs, ino).map_or(0, |attr| attr.version);
        let versions = files_of(&mutation.op).into_iter().map(|ino| (ino, version(ino))).collect();
        Self { mutation: mutation.clone(), reply: reply.clone(), versions }
    }
}

impl AppliedChange {
    /// Returns the event for an entry that was just applied, if any. `pending` holds the mutations with unfinished
    /// transactions.
    pub fn of<K: Kv>(
        shard: &Shard<K>,
        entry: &Entry,
        applied: &Applied,
        pending: &mut BTreeMap<OpId, Mutation>,
    ) -> Option<Self> {
        match (&entry.input, &applied.reply) {
            (Input::Mutate(mutation), Some(reply)) => {
                Some(Self::AppliedMutation(Box::new(AppliedMutation::of(shard, mutation, reply))))
            }
            (Input::Mutate(mutation), None) => {
                pending.insert(mutation.id, Mutation::clone(mutation));
                None
            }
            (Input::Answer { .. }, _) => applied.effects.iter().find_map(|effect| {
                let Effect::Reply { id, reply } = effect else { return None };
                Some(Self::AppliedMutation(Box::new(AppliedMutation::of(shard, &pending.remove(id)?, reply))))
            }),
            (Input::Erased { stripes }, _) => Some(Self::Erased(stripes.clone())),
            (Input::Cluster { .. }, _) => {
                let map = Cluster::load_map(&shard.cluster_state()).expect("store failed");
                map.map(|map| Self::Map(Box::new(map)))
            }
            _ => None,
        }
    }
}
