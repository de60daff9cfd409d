//! Measures the time and memory that a very large directory takes, using the shards' state machines on the hosts' real
//! store, without network or Raft.
//!
//! `FOREBAY_LARGE_DIRECTORY=10000000 cargo test --workspace --test integration large_directory -- --nocapture`

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use forebay_meta::listing::{NextReads, Page, PartRead, added, merge, turn};
use forebay_meta::{
    Applied, Effect, Input, OpenTable, Placement, Progress, ReceiptKey, SPLIT_WINDOW, Shard, ShardConfig, TxnDriver,
    parts_of,
};
use forebay_storage::kv::RocksKv;
use forebay_types::{
    Cred, FsId, Geometry, InodeId, LifetimeClass, LogPosition, OpId, PgId, SessionId, ShardId, Timestamp, limits,
};
use forebay_wire::meta::{Layout, MetaCall, MetaError, MetaReply, MutateOp, Mutation, NewNode, ReadOp};

const FS: FsId = FsId(1);
const ROOT: Cred = Cred::ROOT;
const ME: SessionId = SessionId(7);
const SHARDS: u16 = 8;
/// Memory limit of this process, whatever the number of entries.
const MEMORY_MIB: u64 = 1024;

struct NoGroups;

impl Placement for NoGroups {
    fn pick(&self, _: u32, _: LifetimeClass) -> Result<Vec<(PgId, Geometry)>, MetaError> {
        Err(MetaError::NoPlacement)
    }
}

/// All shards of a cluster, run sequentially on one thread.
struct Core {
    shards: Vec<(Shard<Arc<RocksKv>>, OpenTable)>,
    flying: VecDeque<(ShardId, Input)>,
    txn_drivers: VecDeque<(ShardId, TxnDriver)>,
    now: Timestamp,
    sequence: u64,
    layout: Option<Layout>,
    begun: bool,
}

impl Core {
    fn new(kv: &Arc<RocksKv>, split_above: u64) -> Self {
        let open = |n| {
            let receipt_key = ReceiptKey::derive(b"test");
            let (shard, split_window) = (ShardId(n), SPLIT_WINDOW);
            let config = ShardConfig { shard, shard_count: SHARDS, receipt_key, split_above, split_window };
            (Shard::open(kv.clone(), config).unwrap(), OpenTable::new())
        };
        let shards = (0..SHARDS).map(open).collect();
        let now = Timestamp { secs: 1_000_000, nanos: 0 };
        Self {
            shards,
            flying: VecDeque::new(),
            txn_drivers: VecDeque::new(),
            now,
            sequence: 0,
            layout: None,
            begun: false,
        }
    }

    fn submit(&mut self, to: ShardId, input: Input) -> Option<MetaReply> {
        self.now.nanos = (self.now.nanos + 1) % 1_000_000_000;
        let (shard, opens) = &mut self.shards[usize::from(to.0)];
        let entry = shard.prepare(self.now, &NoGroups, opens, input.clone()).unwrap();
        let at = LogPosition { index: shard.applied().index + 1, term: 1 };
        let Applied { reply, effects, .. } = shard.apply(at, &entry).unwrap();
        opens.settle(&entry);
        for effect in effects {
            match effect {
                Effect::Send(round) => self.txn_drivers.push_back((to, TxnDriver::new(round))),
                Effect::Crowded { fs, dir } if !self.begun => {
                    self.begun = true;
                    self.flying.push_back((to, Input::Split { fs, dir, parts: parts_of(SHARDS) }));
                }
                _ => {}
            }
        }
        reply
    }

    fn happen(&mut self) {
        if let Some((to, input)) = self.flying.pop_front() {
            self.submit(to, input);
        }
        let Some((of, mut txn_driver)) = self.txn_drivers.pop_front() else { return };
        let (number, to, MetaCall::Peer(step)) = txn_driver.asks().remove(0) else {
            panic!("nothing is looked at before a split")
        };
        let reply = self.submit(to, Input::Peer(step)).expect("steps are answered at once");
        match txn_driver.answered(&self.shards[usize::from(of.0)].0, self.now, (number, reply)).unwrap() {
            Progress::Ends { input, .. } => self.flying.push_back((of, *input)),
            Progress::GoesOn => self.txn_drivers.push_back((of, txn_driver)),
        }
    }

    fn mutate(&mut self, to: ShardId, op: MutateOp) -> MetaReply {
        self.sequence += 1;
        let id = OpId { session: ME, sequence: self.sequence };
        let mutation = Mutation { fs: FS, id, acknowledged_below: self.sequence, cred: ROOT, op };
        self.submit(to, Input::Mutate(Box::new(mutation))).expect("an operation of one shard")
    }

    fn read(&mut self, to: ShardId, op: &ReadOp) -> MetaReply {
        let (shard, opens) = &mut self.shards[usize::from(to.0)];
        shard.read(FS, ME, &ROOT, op, opens)
    }

    fn learn(&mut self, dir: InodeId) {
        if let MetaReply::Layout(layout) = self.read(dir.shard(), &ReadOp::Layout { dir }) {
            self.layout = Some(*layout);
        }
    }

    fn create(&mut self, dir: InodeId, name: &str) {
        loop {
            let layout = self.layout.as_ref();
            let parent = layout.map_or(dir, |layout| layout.parts[layout.part_of(name.as_bytes())]);
            let (name, mode, node) = (name.to_owned().into(), 0o644.into(), NewNode::File);
            let op = MutateOp::Create { parent, name, node, mode, exclusive: true, open: false, content: None };
            match self.mutate(parent.shard(), op) {
                MetaReply::Entry { .. } => return,
                MetaReply::Error(MetaError::Split { dir }) => self.learn(dir),
                MetaReply::Error(MetaError::Busy) => self.happen(),
                other => panic!("{other:?}"),
            }
        }
    }

    fn page(&mut self, layout: &Layout, read: PartRead) -> Page {
        let PartRead { part, after, below, limit } = read;
        let part = layout.parts[part];
        let op = ReadOp::ReadPart { part, after, below, limit, with_attrs: false, held: false };
        match self.read(part.shard(), &op) {
            MetaReply::Entries { entries, end } => (entries, end),
            other => panic!("{other:?}"),
        }
    }

    /// Counts the entries of the whole directory, one page at a time.
    fn count(&mut self, layout: &Layout) -> usize {
        let (mut count, mut after) = (0, 2);
        loop {
            let (entries, goes_on) = match turn(layout, after, limits::DIRENTS_PER_REPLY as u32) {
                NextReads::End => return count,
                NextReads::Added(read) => added(read.part, self.page(layout, read)),
                NextReads::Moved(first, others) => {
                    let mut pages = vec![self.page(layout, first)];
                    for read in others {
                        pages.push(self.page(layout, read));
                    }
                    merge(pages, limits::DIRENTS_PER_REPLY as u32)
                }
            };
            count += entries.len();
            assert!(entries.iter().all(|entry| entry.cookie > after));
            after = goes_on.or(entries.last().map(|entry| entry.cookie)).unwrap_or(after);
        }
    }
}

/// Returns the resident memory of this process, in MiB.
fn memory_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >> 10
}

fn run(count: usize, split_above: u64) {
    let dir = tempfile::tempdir().unwrap();
    let kv = Arc::new(RocksKv::open(dir.path()).unwrap());
    let mut core = Core::new(&kv, split_above);
    core.mutate(ShardId(0), MutateOp::MakeRoot);
    let dir = InodeId::ROOT;
    let begun = Instant::now();
    for n in 0..count {
        core.create(dir, &format!("file-{n:08}"));
        core.happen();
        if n.is_power_of_two() && n >= 1 << 16 || n > 0 && n % 1_000_000 == 0 {
            eprintln!("{n} names: {:?}, {} MiB", begun.elapsed(), memory_mib());
        }
    }
    while !core.flying.is_empty() || !core.txn_drivers.is_empty() {
        core.happen();
    }
    eprintln!("{count} names made: {:?}, {} MiB", begun.elapsed(), memory_mib());
    core.learn(dir);
    let layout = core.layout.clone().expect("it is split");
    assert_eq!((layout.until.as_ref(), layout.parts.len()), (None, 8));
    let begun = Instant::now();
    assert_eq!(core.count(&layout), count);
    eprintln!("listed: {:?}, {} MiB", begun.elapsed(), memory_mib());
    assert!(memory_mib() < MEMORY_MIB, "it takes {} MiB", memory_mib());
    let mut sizes = Vec::new();
    for part in &layout.parts {
        let MetaReply::Attr(attr) = core.read(part.shard(), &ReadOp::GetAttr { ino: *part }) else { panic!("no part") };
        sizes.push(attr.size as usize);
    }
    assert_eq!(sizes.iter().sum::<usize>(), count);
    let even = count / sizes.len();
    assert!(sizes.iter().all(|size| size.abs_diff(even) < even / 10), "{sizes:?}");
    for (shard, _) in &core.shards {
        assert!(shard.outbox(1).unwrap().is_empty());
    }
}

#[test]
fn long_large_directory_is_split_online_and_fully_listed() {
    // The variable selects any number of entries, with the production split threshold.
    match std::env::var("FOREBAY_LARGE_DIRECTORY") {
        Ok(count) => run(count.parse().unwrap(), limits::NAMES_PER_DIRECTORY_PART),
        Err(_) => run(200_000, 1000),
    }
}
