//! The workload: programs that write, read, copy, truncate and remove files. Each writes only its own files and reads
//! all.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use forebay_cache::{BuiltStripe, Run, build_stripe};
use forebay_erasure::compress;
use forebay_types::{
    ByteRange, Codec, Cred, Errno, Extent, Geometry, InodeId, LifetimeClass, Location, OpId, SessionId, ShardId,
    StripeId, StripeRef, limits,
};
use forebay_wire::chunk::Receipt;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::{
    FileBytes, MetaCall, MetaError, MetaReply, MutateOp, Mutation, NewNode, SetAttr, SharedBytes,
};

use super::buffers::DirtyFile;
use super::contact::{Asked, MapObservation, ShardSessions};
use super::near::ReadState;
use super::stripes::{Caller, ReadError};
use super::world::{FS, MS, World};
use crate::check::Rule;
use crate::net::Node;
use crate::rng::Rng;

/// Maximum number of files per program.
pub(super) const FILES: usize = 4;
/// Longest pause between two attempts.
const PAUSE_NS: u64 = 500 * MS;
/// Timeout of a read.
pub(super) const TIMEOUT_NS: u64 = 60_000 * MS;

/// A written stripe, with the extents that reference it and the drives' receipts.
pub(super) struct Put<E> {
    pub stripe: StripeId,
    pub extents: E,
    pub receipts: Vec<Receipt>,
}

/// Builds a run that writes `data` to a range of a file.
pub(super) fn run(range: ByteRange, data: Bytes) -> Run {
    Run { file_offset: range.offset, pieces: vec![data] }
}

/// A simulated application with its own client session.
pub(super) struct Program {
    pub session: SessionId,
    pub contact: Rc<ShardSessions>,
    caller: Caller,
    map: RefCell<Rc<ClusterMap>>,
    sequence: Cell<u64>,
    /// Sequence numbers of unanswered mutations.
    under_way: RefCell<BTreeSet<u64>>,
    files: RefCell<Vec<(InodeId, Bytes)>>,
    /// Stripes allocated ahead.
    pool: RefCell<Vec<(StripeId, Geometry)>>,
    /// A directory of each shard.
    directories: Vec<InodeId>,
    /// Files with uncommitted writes.
    pub unsent: RefCell<BTreeMap<InodeId, Rc<DirtyFile>>>,
}

impl Program {
    /// Creates a program that takes over the given named files.
    pub fn new(world: &Rc<World>, node: Node, directories: Vec<InodeId>, files: Vec<(InodeId, Bytes)>) -> Rc<Self> {
        let near = world.profile.keeps.then(|| Rc::new(ReadState::new()));
        let session = SessionId(world.next_number());
        Rc::new(Self {
            session,
            contact: ShardSessions::new(world, node, session),
            caller: Caller { world: world.clone(), node, near, stragglers: Rc::default() },
            map: RefCell::new(Rc::new(world.true_map())),
            sequence: Cell::new(0),
            under_way: RefCell::default(),
            files: RefCell::new(files),
            pool: RefCell::default(),
            directories,
            unsent: RefCell::default(),
        })
    }

    /// Its files, and their names.
    pub fn files(&self) -> Vec<(InodeId, Bytes)> {
        self.files.borrow().clone()
    }

    pub fn world(&self) -> &Rc<World> {
        &self.caller.world
    }

    pub fn random_below(&self, sides: u64) -> u64 {
        self.world().rng.borrow_mut().below(sides)
    }

    fn map(&self) -> Rc<ClusterMap> {
        self.map.borrow().clone()
    }

    async fn pause(&self) {
        let nanos = MS + self.random_below(PAUSE_NS);
        self.world().tasks.sleep(nanos).await;
    }

    pub async fn refresh(&self) {
        if let Some(ClusterReply::Map(Some(map))) =
            self.world().call_group(self.caller.node, ClusterRequest::CurrentMap).await
        {
            *self.map.borrow_mut() = Rc::new(*map);
        }
    }

    /// Runs random operations until faults stop.
    pub async fn run(self: Rc<Self>) {
        while !self.world().calm.get() {
            let think = self.random_below(self.world().profile.think_ns);
            self.world().tasks.sleep(think).await;
            self.world().oracle.borrow_mut().operations += 1;
            let count = self.files.borrow().len();
            match self.random_below(20) {
                0..=2 if count < FILES => self.create().await,
                _ if count == 0 => self.create().await,
                6..=8 | 14 | 15 if self.world().profile.deduplicates => self.write_duplicate().await,
                4 | 5 if self.world().profile.deduplicates => self.write().await,
                0..=8 if self.world().profile.buffers && self.random_below(4) > 0 => self.write_behind().await,
                0..=8 => self.write().await,
                9 if self.world().profile.shares && self.random_below(2) == 0 => self.write_together().await,
                9 => self.write_two().await,
                10 => self.cut().await,
                11 => self.remove().await,
                12 | 13 if self.world().profile.copies => self.copy().await,
                _ if self.world().profile.buffers && self.random_below(2) == 0 => self.read_own().await,
                _ => self.read_any().await,
            }
            self.world().oracle.borrow_mut().answered += 1;
        }
        while !self.unsent.borrow().is_empty() {
            self.sync_all().await;
        }
    }

    /// Sends a mutation, retrying until the shard replies.
    pub async fn mutate(&self, shard: ShardId, op: MutateOp) -> MetaReply {
        self.sequence.set(self.sequence.get() + 1);
        let id = OpId { session: self.session, sequence: self.sequence.get() };
        self.under_way.borrow_mut().insert(id.sequence);
        let acknowledged_below = self.under_way.borrow().first().copied().unwrap_or(id.sequence);
        let mutation = Mutation { fs: FS, id, acknowledged_below, cred: Cred::ROOT, op };
        let reply = self.call_until_answered(shard, mutation).await;
        self.under_way.borrow_mut().remove(&id.sequence);
        self.world().oracle.borrow_mut().told(id);
        reply
    }

    async fn call_until_answered(&self, shard: ShardId, mutation: Mutation) -> MetaReply {
        loop {
            let call = MetaCall::Mutate(Box::new(mutation.clone()));
            match self.contact.ask(shard, call, |_, _| ()).await.map(|(reply, ())| reply) {
                None
                | Some(MetaReply::Error(MetaError::Busy | MetaError::NotServed { .. } | MetaError::NoPlacement)) => {
                    self.pause().await;
                }
                Some(reply) => return reply,
            }
        }
    }

    async fn create(&self) {
        let parent = self.directories[self.random_below(self.directories.len() as u64) as usize];
        let name = Bytes::from(format!("f{}", self.world().next_number()));
        let (node, mode) = (NewNode::File, 0o600.into());
        let create =
            MutateOp::Create { parent, name: name.clone(), node, mode, exclusive: true, open: false, content: None };
        match self.mutate(parent.shard(), create).await {
            MetaReply::Entry { ino, .. } => self.files.borrow_mut().push((ino, name)),
            other => self.violated(format!("a file was not made: {other:?}")),
        }
    }

    pub fn violated(&self, detail: String) {
        self.world().oracle.borrow_mut().violated(Rule::BytesRight, detail);
    }

    pub fn own_file(&self) -> (InodeId, Bytes) {
        let files = self.files.borrow();
        files[self.random_below(files.len() as u64) as usize].clone()
    }

    /// Generates unique data.
    pub fn new_bytes(&self, len: u64) -> Bytes {
        let mut rng = self.world().rng.borrow_mut();
        // Repeat each word if the data should be compressible.
        let times = if self.world().profile.compresses { 16 } else { 1 };
        let word = |rng: &mut Rng| std::iter::repeat_n(rng.next().to_le_bytes(), times).flatten();
        let mut bytes: Vec<u8> = (0..len.div_ceil(8 * times as u64)).flat_map(|_| word(&mut rng)).collect();
        bytes.truncate(len as usize);
        bytes.into()
    }

    /// Takes a preallocated stripe of the shard, allocating more if needed.
    async fn take(&self, shard: ShardId) -> Option<(StripeId, Geometry)> {
        let map = self.map();
        self.pool.borrow_mut().retain(|(stripe, _)| map.group(stripe.pg()).is_some_and(|group| group.writable));
        let known = self.pool.borrow().iter().position(|(stripe, _)| stripe.shard() == shard);
        if let Some(at) = known {
            return Some(self.pool.borrow_mut().swap_remove(at));
        }
        let (class, count) =
            (LifetimeClass::from_u8(self.random_below(3) as u8).unwrap_or_default(), 1 + self.random_below(8) as u32);
        match self.mutate(shard, MutateOp::AllocateStripes { count, class }).await {
            MetaReply::Stripes { stripes, geometries } => {
                self.pool.borrow_mut().extend(stripes.into_iter().zip(geometries));
                self.pool.borrow_mut().pop()
            }
            other => {
                self.violated(format!("stripes were not allocated: {other:?}"));
                None
            }
        }
    }

    /// Writes several files' data into one stripe, trying other stripes until one reaches its quorum. Returns `None` if
    /// there is no space.
    pub async fn put_all(&self, shard: ShardId, files: &[Vec<Run>]) -> Option<Put<Vec<Vec<Extent>>>> {
        for _ in 0..100 {
            let (stripe, geometry) = self.take(shard).await?;
            let codec = self.world().profile.compresses.then_some(Codec::Lz4);
            let BuiltStripe { layout, data, extents } = build_stripe(stripe, geometry, files, codec).ok()?;
            let chunks = self.caller.chunks(layout, &data);
            self.world().oracle.borrow_mut().write(stripe, layout, chunks.clone());
            let settled = match self.caller.write(&self.map(), stripe, geometry, &chunks).await {
                Ok(receipts) => return Some(Put { stripe, extents, receipts }),
                Err(settled) => settled,
            };
            self.mutate(shard, MutateOp::GiveUpStripes { stripes: vec![stripe], settled }).await;
            self.pause().await;
            self.refresh().await;
        }
        None
    }

    /// Writes one file's data into a stripe.
    pub async fn put(&self, shard: ShardId, runs: Vec<Run>) -> Option<Put<Vec<Extent>>> {
        let Put { stripe, extents, receipts } = self.put_all(shard, &[runs]).await?;
        Some(Put { stripe, extents: extents.into_iter().flatten().collect(), receipts })
    }

    pub async fn commit(&self, ino: InodeId, extents: Vec<Extent>, receipts: Vec<Receipt>) -> MetaReply {
        let size_at_least = extents.iter().map(|extent| extent.range.end()).max().unwrap_or(0);
        let (touch, drop_privileges, behind) = (None, false, false);
        let commit = MutateOp::Commit { ino, extents, receipts, size_at_least, touch, drop_privileges, behind };
        self.mutate(ino.shard(), commit).await
    }

    /// Picks a range to write, either unaligned or in whole blocks.
    pub fn range(&self) -> ByteRange {
        let most = self.world().profile.chunk_blocks * limits::BLOCK_BYTES as u64 * 2;
        let unit = if self.random_below(2) == 0 { 1 } else { limits::BLOCK_BYTES as u64 };
        let len = (1 + self.random_below(most.min(self.world().profile.file_bytes / 2))).div_ceil(unit) * unit;
        ByteRange::new(self.random_below(self.world().profile.file_bytes - len) / unit * unit, len)
    }

    async fn write(&self) {
        let ((ino, _), range) = (self.own_file(), self.range());
        if !self.flush(ino).await {
            return;
        }
        let data = self.new_bytes(range.len);
        if range.len <= limits::INLINE_MAX as u64 && self.random_below(4) == 0 {
            self.commit(ino, vec![Extent { range, location: Location::Inline(data) }], Vec::new()).await;
            return;
        }
        loop {
            let put = self.put(ino.shard(), vec![run(range, data.clone())]).await;
            let Some(Put { stripe, extents, receipts }) = put else { return };
            match self.commit(ino, extents.clone(), receipts).await {
                // A slot has moved since the write, so the stripe must be rewritten.
                MetaReply::Error(MetaError::NotDurable { .. }) => {
                    self.mutate(ino.shard(), MutateOp::GiveUpStripes { stripes: vec![stripe], settled: false }).await;
                }
                MetaReply::Error(error) => return self.violated(format!("{stripe} was not committed: {error}")),
                _ if self.world().profile.deduplicates => return self.publish(data, &extents).await,
                _ => return,
            }
        }
    }

    /// Two parts of a file share a stripe, and are committed one after the other.
    async fn write_two(&self) {
        let ((ino, _), range) = (self.own_file(), self.range());
        if !self.flush(ino).await {
            return;
        }
        let data = self.new_bytes(range.len);
        let half = range.len / 2;
        let put = self.put(ino.shard(), vec![run(range, data)]).await;
        let Some(Put { extents, receipts, .. }) = put else { return };
        for (offset, len) in [(0, half), (half, range.len - half)].into_iter().filter(|(_, len)| *len > 0) {
            let part = ByteRange::new(range.offset + offset, len);
            let extents = extents.iter().filter_map(|extent| extent.clip(part)).collect();
            let reply = self.commit(ino, extents, receipts.clone()).await;
            if matches!(reply, MetaReply::Error(_)) {
                // The stripe is no longer durable, or was freed because its first part was overwritten long ago.
                return;
            }
            if self.random_below(4) == 0 {
                let nanos = self.random_below(40_000 * MS);
                self.world().tasks.sleep(nanos).await;
            }
        }
    }

    /// Writes parts of all its files on one shard into a shared stripe, and commits them together.
    async fn write_together(&self) {
        let shard = self.own_file().0.shard();
        let files: Vec<InodeId> = self.files().into_iter().map(|(ino, _)| ino).filter(|i| i.shard() == shard).collect();
        let mut all = Vec::new();
        for &ino in &files {
            if !self.flush(ino).await {
                return;
            }
            let range = self.range();
            let range = ByteRange::new(range.offset, range.len.div_ceil(files.len() as u64));
            all.push(vec![run(range, self.new_bytes(range.len))]);
        }
        let Some(Put { stripe, extents, receipts }) = self.put_all(shard, &all).await else { return };
        let bytes = |(ino, extents): (&InodeId, Vec<Extent>)| FileBytes {
            ino: *ino,
            size_at_least: extents.iter().map(|extent| extent.range.end()).max().unwrap_or(0),
            extents,
            touch: None,
            drop_privileges: false,
        };
        let files = files.iter().zip(extents).map(bytes).collect();
        match self.mutate(shard, MutateOp::CommitAll { files, receipts }).await {
            // A slot has moved since the write, so nothing was committed.
            MetaReply::Error(MetaError::NotDurable { .. }) => {
                self.mutate(shard, MutateOp::GiveUpStripes { stripes: vec![stripe], settled: false }).await;
            }
            MetaReply::Error(error) => self.violated(format!("{stripe} was not committed for all: {error}")),
            _ => {}
        }
    }

    /// Copies a range of any file into one of its own. Models `client`'s `copy_range`.
    async fn copy(&self) {
        let (Some(from), (ino, _), range) = (self.any_file(), self.own_file(), self.range()) else { return };
        if !self.flush(ino).await {
            return;
        }
        let Asked::MapObservation(told) = self.contact.fetch_map(from, range).await else { return };
        let Some(range) = range.intersect(ByteRange::new(0, told.covered_to.min(told.file.len() as u64))) else {
            return;
        };
        let offset = self.random_below(self.world().profile.file_bytes - range.len);
        let shared = SharedBytes::of(&told.extents, range, (ino, offset), false);
        match self.mutate(ino.shard(), MutateOp::Share(shared)).await {
            // `Stale` means that the source was overwritten meanwhile.
            MetaReply::Copied { .. } | MetaReply::Error(MetaError::Posix(Errno::Stale)) => {}
            other => self.violated(format!("{range:?} of {from} was not copied: {other:?}")),
        }
    }

    async fn cut(&self) {
        let ((ino, _), size) = (self.own_file(), self.random_below(self.world().profile.file_bytes));
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        let cut = self.mutate(ino.shard(), MutateOp::SetAttr { ino, set });
        self.cut_after(ino, size, cut).await;
    }

    async fn remove(&self) {
        let (ino, name) = self.own_file();
        self.files.borrow_mut().retain(|(other, _)| *other != ino);
        let parent = self.directories.iter().copied().find(|dir| dir.shard() == ino.shard());
        let Some(parent) = parent else { return };
        self.drop_unsent(ino).await;
        // From here on, readers may find the file missing.
        self.world().oracle.borrow_mut().files.remove(&ino);
        self.mutate(parent.shard(), MutateOp::Unlink { parent, name }).await;
    }

    fn any_file(&self) -> Option<InodeId> {
        let files: Vec<InodeId> = self.world().oracle.borrow().files.keys().copied().collect();
        (!files.is_empty()).then(|| files[self.random_below(files.len() as u64) as usize])
    }

    async fn read_any(&self) {
        if let Some(ino) = self.any_file() {
            let range = self.range();
            // The file may be gone, or the read may time out.
            let _ = self.read(ino, range, TIMEOUT_NS).await;
        }
    }

    /// Reads a range and compares it with the file's contents when its extents were fetched, which must be no older
    /// than the start of the read. Returns `Ok(None)` if the file is gone, and the reason if the read times out.
    pub async fn read(&self, ino: InodeId, range: ByteRange, timeout_ns: u64) -> Result<Option<Vec<u8>>, String> {
        let until = self.world().tasks.now() + timeout_ns;
        let mut failure = String::from("its extents are unavailable");
        let (ended, mut cached) = (self.world().oracle.borrow().ended(ino), self.contact.cached_map(ino));
        while self.world().tasks.now() < until {
            let asked = match cached.take() {
                Some(told) => Asked::MapObservation(told),
                None => self.contact.fetch_map(ino, range).await,
            };
            match asked {
                Asked::MapObservation(told) => {
                    if told.version < ended {
                        let detail = format!("{ino} is read at {} after its change to {ended} had ended", told.version);
                        self.world().oracle.borrow_mut().violated(Rule::WritesSeen, detail);
                    }
                    let end = range.end().min(told.covered_to).min(told.file.len() as u64);
                    let range = ByteRange::between(range.offset.min(end), end);
                    match self.fetch(&told.extents, range).await {
                        Ok(bytes) => {
                            self.compare(ino, range, &bytes, &told);
                            return Ok(Some(bytes));
                        }
                        Err(ReadError::Gone) => failure = "its chunks are gone".into(),
                        Err(ReadError::TooFew(reason)) => failure = reason,
                    }
                }
                Asked::Gone => return Ok(None),
                Asked::Nothing => {}
            }
            self.pause().await;
            self.refresh().await;
        }
        Err(failure)
    }

    fn compare(&self, ino: InodeId, range: ByteRange, bytes: &[u8], told: &MapObservation) {
        let wanted = &told.file[range.offset as usize..range.end() as usize];
        if let Some(at) = bytes.iter().zip(wanted).position(|(a, b)| a != b) {
            let at = range.offset + at as u64;
            let extent = told.extents.iter().find(|extent| (extent.range.offset..extent.range.end()).contains(&at));
            self.violated(format!("{ino} has wrong data at {at}: {extent:?}"));
        }
    }

    pub async fn fetch(&self, extents: &[Extent], range: ByteRange) -> Result<Vec<u8>, ReadError> {
        let mut bytes = vec![0; range.len as usize];
        for extent in extents.iter().filter_map(|extent| extent.clip(range)) {
            let found = match &extent.location {
                Location::Inline(data) => data.to_vec(),
                Location::Stripe(at) => self.caller.read(&self.map(), *at, extent.range.len as u32).await?,
                Location::Compressed(frame) => {
                    let window = frame.window(extent.range.len as u32);
                    let at = StripeRef { offset: window.stored.start, ..frame.at };
                    let stored = self.caller.read(&self.map(), at, window.stored.len() as u32).await?;
                    let bytes = compress::decompress(frame, &window, stored.into());
                    bytes.expect("checksums were right, so it is what was compressed").to_vec()
                }
                Location::Hole | Location::Object(_) => continue,
            };
            let at = (extent.range.offset - range.offset) as usize;
            bytes[at..at + found.len()].copy_from_slice(&found);
        }
        Ok(bytes)
    }
}
