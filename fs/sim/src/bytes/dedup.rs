//! Deduplication: programs publish hints for what they write, and write the same data again by pinning its stripes.
//! Models `client`'s `dedup.rs`, with long pauses between the steps, so that faults and deletions fall into each gap.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::Bytes;
use forebay_types::{ByteRange, Cred, Extent, ShardId};
use forebay_wire::meta::dedup::{BlockHash, DedupOp, DedupRead, DedupReply, Hint};
use forebay_wire::meta::{MetaCall, MetaReply, MutateOp, ReadOp};

use super::programs::Program;
use super::world::{FS, MS};

/// How many blocks the programs remember.
const REMEMBERED: usize = 8;

/// What the programs of a run know of each other's data.
#[derive(Default)]
pub(super) struct Duplicates {
    recent: RefCell<VecDeque<(BlockHash, Bytes)>>,
    /// Blocks that were committed without being written.
    pub shared: Cell<u64>,
}

impl Program {
    fn index_shard(&self, hash: &BlockHash) -> ShardId {
        ShardId(u16::from(hash[7]) % self.world().profile.shards)
    }

    /// Publishes the hint for data that has been committed with these extents.
    pub async fn publish(&self, data: Bytes, extents: &[Extent]) {
        let (world, start) = (self.world(), extents[0].range.offset);
        // All data is unique, so a number serves as its hash.
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&world.next_number().to_be_bytes());
        let from_start =
            |it: &Extent| Extent { range: ByteRange::new(it.range.offset - start, it.range.len), ..it.clone() };
        let hint = Hint { hash, extents: extents.iter().map(from_start).collect(), checksum: [0; 16] };
        self.mutate(self.index_shard(&hash), MutateOp::Dedup(DedupOp::Publish(vec![hint]))).await;
        let mut recent = world.duplicates.recent.borrow_mut();
        recent.push_front((hash, data));
        recent.truncate(REMEMBERED);
    }

    async fn find(&self, hash: BlockHash) -> Option<Hint> {
        let op = ReadOp::Dedup(DedupRead::Find(vec![hash]));
        let call = MetaCall::Read { fs: FS, session: self.session, cred: Cred::ROOT, op };
        match self.contact.ask(self.index_shard(&hash), call, |_, _| ()).await? {
            (MetaReply::Dedup(DedupReply::Found(mut hints)), ()) => hints.pop(),
            _ => None,
        }
    }

    /// Sometimes waits for longer than a dead stripe's chunks are kept.
    async fn linger(&self) {
        let most = if self.random_below(10) == 0 { 40_000 * MS } else { 300 * MS };
        self.world().tasks.sleep(self.random_below(most)).await;
    }

    /// Writes a block that some program has written, if its stripes can still be pinned.
    pub async fn write_duplicate(&self) {
        let (world, (ino, _)) = (self.world(), self.own_file());
        let known = world.duplicates.recent.borrow().len() as u64;
        let block = world.duplicates.recent.borrow().get(self.random_below(known.max(1)) as usize).cloned();
        let Some((hash, data)) = block else { return };
        let Some(hint) = self.find(hash).await else { return };
        if !self.flush(ino).await {
            return;
        }
        self.linger().await;
        let number = world.next_number();
        let pin = MutateOp::Dedup(DedupOp::Pin { number, stripes: hint.stripes().collect() });
        let pinned = match self.mutate(ino.shard(), pin).await {
            MetaReply::Dedup(DedupReply::Pinned(pinned)) => pinned,
            other => return self.violated(format!("{hint:?} was not pinned: {other:?}")),
        };
        self.linger().await;
        if hint.stripes().all(|shape| pinned.contains(&shape.stripe)) {
            let offset = self.random_below(world.profile.file_bytes - data.len() as u64);
            let placed =
                |it: &Extent| Extent { range: ByteRange::new(offset + it.range.offset, it.range.len), ..it.clone() };
            if let MetaReply::Error(error) =
                self.commit(ino, hint.extents.iter().map(placed).collect(), Vec::new()).await
            {
                return self.violated(format!("{hint:?} was pinned, but not committed: {error}"));
            }
            if world.oracle.borrow().files.get(&ino).is_some_and(|file| !file[offset as usize..].starts_with(&data)) {
                return self.violated(format!("{hint:?} has put other data into {ino}"));
            }
            world.duplicates.shared.set(world.duplicates.shared.get() + 1);
            self.linger().await;
        }
        let pins = pinned.into_iter().map(|stripe| (stripe, number)).collect();
        self.mutate(ino.shard(), MutateOp::Dedup(DedupOp::Unpin { pins, saved_bytes: 0 })).await;
    }
}
