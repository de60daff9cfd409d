//! Defragmentation and stripe compaction on shard leaders. Models `server`'s `packer.rs` and `packer/sparse.rs`, and
//! `client`'s `repack.rs`.
//!
//! To exercise them more than production would, any file is rewritten if that reduces its extents, and sparse stripes
//! are compacted however little that frees.

use std::collections::BTreeSet;
use std::rc::Rc;

use forebay_cache::repack::{Part, neighbours, plan};
use forebay_meta::{Input, SparseStripes};
use forebay_types::{ByteRange, Cred, Extent, InodeId, ShardId, StripeId, limits};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp};

use super::host::Host;
use super::metadata::AnyShard;
use super::programs::{Program, Put, run};
use super::world::{FS, MS, World};
use crate::faults::InjectedBug;
use crate::net::Node;

const INTERVAL_NS: u64 = 1_000 * MS;
const PAGE: usize = 16;
/// Maximum data per part: the capacity of the narrowest placement group.
const STRIPE_BYTES: u64 = limits::CHUNK_MAX_BYTES as u64;

/// Marks a host as defragmenting until dropped.
struct PackingGuard(Rc<World>);

impl PackingGuard {
    fn begin(world: &Rc<World>) -> Self {
        world.packing.set(world.packing.get() + 1);
        Self(world.clone())
    }
}

impl Drop for PackingGuard {
    fn drop(&mut self) {
        self.0.packing.set(self.0.packing.get() - 1);
    }
}

impl Host {
    pub(super) async fn pack(self: Rc<Self>) {
        if !self.world.profile.packs {
            return;
        }
        let packer = Program::new(&self.world, Node::Host(self.id), Vec::new(), Vec::new());
        self.world.packers.borrow_mut().push(packer.session);
        packer.contact.begin(self.life);
        while !self.world.calm.get() {
            self.world.tasks.sleep(INTERVAL_NS).await;
            if self.world.calm.get() {
                // The cluster may already count as quiescent, with all sessions ended.
                break;
            }
            let _at_work = PackingGuard::begin(&self.world);
            packer.refresh().await;
            for shard in self.led() {
                self.pack_shard(shard, &packer).await;
                self.compact_sparse(shard, &packer).await;
            }
        }
    }

    /// Defragments one arbitrary file of the shard, and those that it lists as fragmented.
    async fn pack_shard(&self, shard: ShardId, packer: &Program) {
        let ragged = |shard: &AnyShard| shard.ragged(None, PAGE).expect("store failed").0;
        let Some(listed) = self.world.read_led(self.id, shard, ragged) else { return };
        let any: Vec<InodeId> =
            self.world.oracle.borrow().files.keys().copied().filter(|i| i.shard() == shard).collect();
        let mut files: BTreeSet<InodeId> = listed.into_iter().map(|file| file.ino).collect();
        files.extend((!any.is_empty()).then(|| any[packer.random_below(any.len() as u64) as usize]));
        for ino in files {
            let Some((version, extents)) = packer.map_now(ino) else { continue };
            let mut now = Some(version);
            for part in plan(&extents, STRIPE_BYTES) {
                now = packer.repack(ino, part).await.max(now);
            }
            if let Some(version) = now {
                self.world.submit(self.id, shard, Input::Packed { fs: FS, ino, version }).await;
            }
        }
    }

    /// Rewrites the live data of some of the shard's sparse stripes.
    async fn compact_sparse(&self, shard: ShardId, packer: &Program) {
        let sparse = |shard: &AnyShard| {
            let mut stripes = SparseStripes::default();
            while shard.scan_for_sparse(&mut stripes, PAGE).expect("store failed") {}
            stripes.found
        };
        let Some(found) = self.world.read_led(self.id, shard, sparse) else { return };
        let chosen: BTreeSet<StripeId> = found.into_keys().filter(|_| packer.random_below(4) == 0).collect();
        let mut after = None;
        loop {
            let extents_referencing =
                |shard: &AnyShard| shard.extents_referencing(&chosen, after, PAGE).expect("store failed");
            let Some((files, next)) = self.world.read_led(self.id, shard, extents_referencing) else { return };
            for file in files {
                for part in neighbours(&file.extents, STRIPE_BYTES) {
                    packer.repack(file.ino, part).await;
                }
            }
            match next {
                Some(_) => after = next,
                None => return,
            }
        }
    }
}

impl Program {
    /// Returns a file's current version and extents, or `None` if it is gone.
    fn map_now(&self, ino: InodeId) -> Option<(u64, Vec<Extent>)> {
        let op = ReadOp::Extents { ino, range: ByteRange::between(0, u64::MAX), must: false };
        let read = |shard: &mut AnyShard, opens: &mut _| shard.read(FS, self.session, &Cred::ROOT, &op, opens);
        match self.world().look(ino.shard(), |_, shard, opens| read(shard, opens))? {
            MetaReply::Extents { attr, extents, .. } => Some((attr.version, extents)),
            _ => None,
        }
    }

    /// Rewrites one part of a file. Returns the new version, or `None` on failure.
    async fn repack(&self, ino: InodeId, part: Part) -> Option<u64> {
        let data = self.fetch(&part.expect, part.range).await.ok()?;
        let runs = vec![run(part.range, data.into())];
        let Put { stripe, extents: replace, receipts } = self.put(ino.shard(), runs).await?;
        let expect = match self.world().bug {
            Some(InjectedBug::PacksWhatHasChanged) => {
                self.map_now(ino)?.1.iter().filter_map(|extent| extent.clip(part.range)).collect()
            }
            _ => part.expect,
        };
        match self.mutate(ino.shard(), MutateOp::Exchange { ino, expect, replace, receipts, xattr: None }).await {
            MetaReply::Attr(attr) => Some(attr.version),
            // The file has changed or is gone, or a slot has moved since the write.
            _ => {
                self.mutate(ino.shard(), MutateOp::GiveUpStripes { stripes: vec![stripe], settled: false }).await;
                None
            }
        }
    }
}
