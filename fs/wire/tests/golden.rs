//! Golden encodings of messages. Many of these types are stored too, so an existing file never changes. Running this
//! test with `FOREBAY_WRITE_GOLDEN=1` writes the files that are missing.

#[path = "golden/snapshots.rs"]
mod snapshots;

use std::fmt::Debug;
use std::path::PathBuf;

use forebay_types::{
    Attr, ByteRange, Codec, Cred, DeviceTimes, DriveId, Epoch, Errno, Extent, FileLock, FrameRef, FsId, Geometry,
    HostId, InodeId, LeaseMode, LifetimeClass, Limits, Location, LockKind, LockMode, NewMode, ObjectRef, OpId,
    OverSince, Owner, PgId, Quota, SessionId, ShardId, StripeId, StripeRef, TierId, Timestamp, Uuid,
};
use forebay_wire::activity::{ActivityQuery, ActivityRow, ActivityRows, IoCounts};
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, DriveStats, GetChunk, PutChunk, Receipt};
use forebay_wire::cluster::{
    AdminRequest, ClusterReply, ClusterRequest, FormingHost, Heartbeat, RebuildStatus, ReplicaStatus, SlotProgress,
    UnwantedReplica, Waiting, WaitsFor,
};
use forebay_wire::event::{EventBody, EventCategory, EventPage, EventQuery, EventSeverity, LoggedEvent};
use forebay_wire::keys::{KeyStatus, KeyUse};
use forebay_wire::lease::{LeaseReply, LeaseRequest, LeaseStatus, Registration, ReleasedLease, Revoke};
use forebay_wire::lock::{LockCall, LockRefusal, LockReply, LockRequest};
use forebay_wire::map::{PlacementGroup, Settings, SlotMove};
use forebay_wire::meta::{
    Allowance, Budget, CachedEntries, CounterOf, DirMove, FileBytes, FileExchange, Finding, FsckHold, FsckPage,
    FsckRead, FsckReply, FsckSeen, Grant, Held, InodeFacts, Layout, LeaseReclaim, LiveStripe, Loan, LoansSeen,
    LocksHeld, Look, MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, MovedName, MutateOp, Mutation, NameFacts,
    NewName, OpenInode, OpenedFile, Part, PartFacts, PeerAction, PeerStep, QuotaChange, QuotaState, ReadOp, Repair,
    SharedBytes, SplitFacts, SplitOf, StripeCall, TxnId,
};
use forebay_wire::raft::{MembersChange, RaftBody, RaftData, RaftEntry, RaftMessage, RaftReply, RaftRequest};
use forebay_wire::scrub::{ScrubReport, ScrubStatus};
use forebay_wire::stats::HostStats;
use forebay_wire::tier::{Progress, TaskSpec, TaskState, TierReply, TierRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, value: &T) {
    // Read at run time, because two checkouts that share a build directory also share the compiled test.
    let of_crate = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo or nextest runs this");
    let path = PathBuf::from(of_crate).join("tests/golden").join(format!("{name}.hex"));
    let hex: String = forebay_wire::encode(value).iter().map(|byte| format!("{byte:02x}")).collect();
    if std::env::var_os("FOREBAY_WRITE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, format!("{hex}\n")).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let golden = golden.trim();
    assert_eq!(hex, golden, "{name} is encoded differently from version {}", forebay_wire::VERSION);
    let bytes: Vec<u8> =
        (0..golden.len()).step_by(2).map(|i| u8::from_str_radix(&golden[i..i + 2], 16).unwrap()).collect();
    assert_eq!(&forebay_wire::decode::<T>(&bytes).unwrap(), value, "{name}");
}

/// `version-18.txt` is a copy of the golden files of release 0.1.0, and `version-20.txt` of those that were added up
/// to 0.3.0. The other tests decode and encode those files.
#[test]
fn the_released_golden_files_are_kept() {
    let directory = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap()).join("tests/golden");
    let tests = concat!(include_str!("golden.rs"), include_str!("golden/snapshots.rs"));
    for line in concat!(include_str!("golden/version-18.txt"), include_str!("golden/version-20.txt")).lines() {
        let (name, hex) = line.split_once(' ').unwrap();
        assert_eq!(std::fs::read_to_string(directory.join(format!("{name}.hex"))).unwrap().trim(), hex, "{name}");
        assert!(tests.contains(&format!("\"{name}\"")), "no test checks {name}");
    }
}

const CODE: Geometry = Geometry { data: 4, parity: 2 };

fn stripe() -> StripeId {
    StripeId::new(PgId(3), ShardId(1), LifetimeClass::Dataset, 77)
}

fn receipt() -> Receipt {
    Receipt { drive: DriveId(2), stripe: stripe(), index: 1, chunk_bytes: 4096, seal: [9; 16] }
}

fn lock() -> FileLock {
    let (session, kind, mode) = (SessionId(5), LockKind::Posix, LockMode::Exclusive);
    FileLock { session, kind, owner: 1 << 40, handle: 6, first: 0, last: i64::MAX as u64, mode, pid: 4711 }
}

fn extents() -> Vec<Extent> {
    let at = StripeRef { stripe: stripe(), geometry: CODE, chunk_bytes: 65_536, offset: 12 };
    let object =
        ObjectRef { tier: TierId(1), key: "a/b".into(), etag: "\"e\"".into(), object_bytes: 1 << 40, offset: 5 };
    let frame = FrameRef { at, codec: Codec::Zstd, frame_bytes: 70_000, blocks: vec![3_000, 4_464].into(), offset: 9 };
    let inline = Location::Inline("abc".as_bytes().into());
    [Location::Hole, inline, Location::Stripe(at), Location::Object(object), Location::Compressed(frame)]
        .into_iter()
        .zip(0..)
        .map(|(location, n)| Extent { range: ByteRange::new(n * 3, 3), location })
        .collect()
}

fn file_attr(ino: InodeId) -> Attr {
    let at = |secs| Timestamp { secs, nanos: 7 };
    Attr {
        ino,
        kind: forebay_types::FileKind::Regular,
        mode: 0o640,
        nlink: 1,
        uid: 1000,
        gid: 100,
        size: 3,
        allocated_bytes: 3,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: at(1),
        mtime: at(2),
        ctime: at(3),
        btime: at(4),
        rdev: 0,
        generation: 1,
        version: 300,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: true,
        sealed: false,
        parts: 0,
    }
}

fn part_facts() -> PartFacts {
    let (acl, default_acl, quota_dir) = (None, None, Some(InodeId::ROOT));
    PartFacts { version: 300, mode: 0o755, uid: 1, gid: 2, class: LifetimeClass::Job, acl, default_acl, quota_dir }
}

fn mutation(op: MutateOp) -> MetaRequest {
    let id = OpId { session: SessionId(5), sequence: 300 };
    let cred = Cred { uid: 1000, gid: 100, groups: vec![4, 5] };
    let mutation = Mutation { fs: FsId(1), id, acknowledged_below: 299, cred, op };
    MetaRequest { shard: ShardId(7), epoch: Epoch(12), number: 3, call: MetaCall::Mutate(Box::new(mutation)) }
}

#[test]
fn meta_messages() {
    let ino = InodeId::new(ShardId(7), 9);
    let create = MutateOp::Create {
        parent: InodeId::ROOT,
        name: "file".as_bytes().into(),
        node: forebay_wire::meta::NewNode::File,
        mode: NewMode { mode: 0o666, umask: 0o022 },
        exclusive: true,
        open: true,
        content: None,
    };
    check("meta-create", &mutation(create));
    let commit = MutateOp::Commit {
        ino,
        extents: extents(),
        receipts: vec![receipt()],
        size_at_least: 12,
        touch: Some(Timestamp { secs: 1_700_000_000, nanos: 5 }),
        drop_privileges: false,
        behind: true,
    };
    check("meta-commit", &mutation(commit));
    let file = FileBytes { ino, extents: extents(), size_at_least: 12, touch: None, drop_privileges: false };
    check("meta-commit-all", &mutation(MutateOp::CommitAll { files: vec![file], receipts: vec![receipt()] }));
    let exchange = MutateOp::Exchange {
        ino,
        expect: extents(),
        replace: extents(),
        receipts: vec![receipt()],
        xattr: Some(("trusted.x".into(), "y".into())),
    };
    check("meta-exchange", &mutation(exchange));
    let xattr = Some(("trusted.x".into(), "y".into()));
    let files = vec![FileExchange { ino, expect: extents(), replace: extents(), xattr }];
    check("meta-exchange-all", &mutation(MutateOp::ExchangeAll { files, receipts: vec![receipt()] }));
    check(
        "meta-give-up-stripes",
        &mutation(MutateOp::GiveUpStripes { stripes: vec![receipt().stripe], settled: true }),
    );
    let op = ReadOp::Lookup { parent: InodeId::ROOT, name: "x".as_bytes().into() };
    let call = MetaCall::Read { fs: FsId(1), session: SessionId(5), cred: Cred::ROOT, op };
    check("meta-lookup", &MetaRequest { shard: ShardId(0), epoch: Epoch(1), number: 3, call });
    let step = PeerStep {
        txn: TxnId { source: ShardId(1), number: 4 },
        step: 2,
        forget_below: 3,
        fs: FsId(1),
        author: SessionId(5),
        now: Timestamp { secs: 1_700_000_000, nanos: 5 },
        action: PeerAction::AddLink { ino, quota_dir: None },
    };
    check("meta-peer", &MetaRequest { shard: ShardId(2), epoch: Epoch(1), number: 3, call: MetaCall::Peer(step) });
    let introduce = ReadOp::Register {
        inodes: vec![OpenInode { ino, write: true }],
        exclusive: vec![LeaseReclaim { ino, version: 9, good: true }],
        locks: LocksHeld { good: true, locks: vec![(ino, lock())] },
        leases: true,
    };
    let call = MetaCall::Read { fs: FsId(1), session: SessionId(5), cred: Cred::ROOT, op: introduce };
    check("meta-introduce", &MetaRequest { shard: ShardId(7), epoch: Epoch(1), number: 0, call });
    let introduced = MetaReply::Introduced { number: 1 << 32, exclusive: vec![ino], lost: vec![(ino, lock())] };
    check("meta-answer", &MetaAnswer { reply: introduced, grants: Vec::new(), stale: vec![ino] });
    check("meta-stripes", &MetaReply::Stripes { stripes: vec![stripe()], geometries: vec![CODE] });
    let owner = Owner::Directory(ino);
    let allowance = Allowance { up_to: 1 << 30, is_last: true };
    let budget = Some(Budget { bytes: Some(allowance), inodes: None });
    check("meta-quota-share", &mutation(MutateOp::Quota(QuotaChange::Share { owner, after: 3, budget })));
    let limits = Limits { bytes: Some(1 << 40), inodes: Some(1000) };
    let quota = Quota { hard: limits, soft: Limits::default(), grace_secs: 604_800 };
    check("meta-quota-set", &mutation(MutateOp::Quota(QuotaChange::Set { owner: Owner::User(1000), quota })));
    let state = QuotaState { owner, quota: Some(quota), over: OverSince::default(), is_whole: true };
    check("meta-quotas", &MetaReply::Quotas(vec![state]));
    let call = MetaCall::Stripes(StripeCall::Gone { stripes: vec![stripe()] });
    check("meta-gone", &MetaRequest { shard: ShardId(1), epoch: Epoch(1), number: 0, call });
    check("meta-are-gone", &MetaReply::Gone(vec![stripe()]));
    let call = MetaCall::Stripes(StripeCall::Live { pg: PgId(5), after: Some(stripe()) });
    check("meta-live", &MetaRequest { shard: ShardId(1), epoch: Epoch(1), number: 0, call });
    check("meta-are-lost", &MetaReply::Lost(vec![(stripe(), 4)]));
    let live = LiveStripe { stripe: stripe(), chunk_bytes: 1 << 20, missing: 2 };
    check("meta-are-live", &MetaReply::Live { stripes: vec![live], next: Some(stripe()) });
    let call = MetaCall::Stripes(StripeCall::Lost { drive: DriveId(3), chunks: vec![(stripe(), 4)] });
    check("meta-lost", &MetaRequest { shard: ShardId(1), epoch: Epoch(1), number: 0, call });
    let moved = MovedName { name: "m".as_bytes().into(), ino, kind: forebay_types::FileKind::Fifo, cookie: 300 };
    let step = |action| PeerStep {
        txn: TxnId { source: ShardId(1), number: 4 },
        step: 2,
        forget_below: 3,
        fs: FsId(1),
        author: SessionId(0),
        now: Timestamp { secs: 1_700_000_000, nanos: 5 },
        action,
    };
    let steps = [
        PeerAction::MakePart { ino, dir: InodeId::ROOT, index: 1, of: 4, facts: part_facts() },
        PeerAction::SetPart { ino, facts: part_facts(), mtime: Some(Timestamp { secs: 1, nanos: 2 }) },
        PeerAction::TakeNames { dir: InodeId::ROOT },
        PeerAction::GiveNames { part: ino, names: vec![moved] },
    ];
    check("meta-split-steps", &steps.map(step).to_vec());
    let (parent, name, kind) = (InodeId::ROOT, "placed".as_bytes().into(), forebay_types::FileKind::Regular);
    let (how, cred) = (forebay_wire::meta::RenameHow::NoReplace, Cred { uid: 1000, gid: 100, groups: vec![4] });
    let of = DirMove { ino, from: InodeId::new(ShardId(2), 5), into: InodeId::ROOT };
    let look = Look { cred, owns: vec![(ino, true)], moves: vec![of], refused: Some(Errno::Invalid) };
    check("meta-check", &step(PeerAction::Check(look.clone())));
    let new = NewName { parent, name, ino, kind, from: of.from, how, expected: Some(ino), quota_dir: Some(ino), look };
    let at_once = [PeerAction::RemoveDirectory { ino, owner: Some(1000) }, PeerAction::PlaceName(Box::new(new))];
    check("meta-steps-at-once", &at_once.map(step).to_vec());
    check("meta-placed", &MetaReply::Placed { target: Some((ino, kind)), home: ino });
    let above = ReadOp::Above { txn: TxnId { source: ShardId(1), number: 4 }, ino, child: Some(of.from) };
    let told = MetaReply::Above { path: vec![InodeId::ROOT], parts: vec![of.from] };
    check("meta-above", &(ReadOp::Movable { of, cred: Cred::ROOT }, above, told));
    check("meta-drop-links", &step(PeerAction::DropLinks { inodes: vec![ino, InodeId::ROOT] }));
    check("meta-moved", &step(PeerAction::Moved { ino, kind: forebay_types::FileKind::Directory }));
    let (part, after, below, limit) = (ino, 3, 1 << 40, 100);
    let reads = [
        ReadOp::Layout { dir: InodeId::ROOT },
        ReadOp::ReadPart { part, after, below, limit, with_attrs: true, held: false },
    ];
    check("meta-split-reads", &reads.to_vec());
    check("meta-close-all", &ReadOp::CloseAll { inodes: vec![InodeId::ROOT, ino], turn: 300 });
    let after = "n".as_bytes().into();
    check("meta-open-next", &ReadOp::OpenNext { dir: InodeId::ROOT, after, limit: 128, turn: 300, heard: 299 });
    let known = CachedEntries { era: 1 << 32, names: 2, next_cookie: 9 };
    check("meta-delegate", &ReadOp::Delegate { dir: InodeId::ROOT, known: Some(known) });
    check("meta-get-attrs", &ReadOp::GetAttrs { inodes: vec![InodeId::ROOT, ino] });
    let attr = file_attr(ino);
    check("meta-grant", &Grant { attr, mode: LeaseMode::Shared, for_us: Some(900), after: 5 });
    let extents = vec![Extent { range: ByteRange::new(0, 3), location: Location::Inline("abc".as_bytes().into()) }];
    let opened = OpenedFile { name: "n".as_bytes().into(), attr, extents, class: LifetimeClass::Dataset };
    check("meta-opened", &MetaReply::Opened(vec![opened]));
    let layout = Layout { parts: vec![InodeId::ROOT, ino], until: Some("n".as_bytes().into()), moved_below: 1 << 40 };
    check("meta-layout", &MetaReply::Layout(Box::new(layout)));
    check("meta-split", &MetaReply::Error(MetaError::Split { dir: InodeId::ROOT }));
    check("meta-error", &MetaReply::Error(MetaError::Posix(Errno::NotEmpty)));
    check("meta-busy", &MetaReply::Error(MetaError::Busy));
}

#[test]
fn range_lease_messages() {
    let (ino, range) = (InodeId::new(ShardId(7), 9), ByteRange::new(1 << 32, 47_008));
    let ahead = vec![ByteRange::new(1 << 33, 300)];
    check("meta-write-lease", &ReadOp::WriteLease { ino, range, ahead });
    check("meta-ranges", &MetaReply::Ranges { ino, ranges: vec![range], after: 5 });
    check("meta-class", &ReadOp::Class { ino });
}

#[test]
fn fsck_messages() {
    let (fs, shard, ino, dir) = (FsId(1), ShardId(7), InodeId::new(ShardId(7), 9), InodeId::ROOT);
    let (name, kind): (bytes::Bytes, _) = ("n".as_bytes().into(), forebay_types::FileKind::Directory);
    let hold = FsckHold { fs, what: Held::Name { dir, name: name.clone() }, txn: TxnId { source: shard, number: 4 } };
    let part = Part { number: 1, of: 3 };
    let reads = [
        FsckRead::Examine { check: 9, page: 1, part, only: vec![ino] },
        FsckRead::Watch { watch: 5, inodes: vec![ino] },
        FsckRead::Look { watch: 5, inodes: vec![ino], moving: vec![ino], txns: vec![4], holds: vec![hold.clone()] },
    ];
    check("fsck-reads", &reads.map(ReadOp::Fsck).to_vec());
    let facts = InodeFacts { ino, kind, nlink: 2, version: 300, parent: dir };
    let findings = vec![
        Finding::Counter { shard, what: CounterOf::Oldest, said: 1, found: 2 },
        Finding::LostHold(hold.clone()),
        Finding::StripeState { shard, stripe: stripe() },
        Finding::StrayName { fs, dir, name: name.clone(), ino },
    ];
    let names = vec![NameFacts { dir, name: name.clone(), ino, kind }];
    let of = SplitOf::Part { dir, index: 1, of: 4 };
    let splits = vec![SplitFacts { ino, facts: part_facts(), of }];
    let (inodes, holds, txns) = (vec![facts], vec![hold.clone()], vec![4]);
    let page = FsckPage {
        inodes: inodes.clone(),
        names,
        holds,
        txns: txns.clone(),
        splits,
        loans: vec![loan()],
        findings,
        end: true,
    };
    let of = SplitOf::Directory { parts: vec![dir, ino] };
    let splits = vec![SplitFacts { ino: dir, facts: part_facts(), of }];
    let seen = FsckSeen { inodes, splits, moving: vec![ino], txns, holds: vec![hold.clone()], named: None };
    let replies = [FsckReply::Page(page), FsckReply::Watching, FsckReply::Seen(seen)];
    check("fsck-replies", &replies.map(|reply| MetaReply::Fsck(Box::new(reply))).to_vec());
    let repairs = [
        Repair::Row { key: name.clone() },
        Repair::Inode { ino },
        Repair::Orphan { ino, version: 300 },
        Repair::Links { ino, version: 300, names: 2 },
        Repair::Parent { ino, version: 300, parent: dir },
        Repair::Name { dir, name, ino, kind: Some(kind) },
        Repair::Attach { dir, ino, kind },
        Repair::Hold(hold),
        Repair::Stripes { stripes: vec![stripe()] },
        Repair::Usage,
        Repair::Counters,
        Repair::LonePart { ino, version: 300 },
        Repair::Part { ino, dir, index: 1, of: 4, facts: part_facts() },
    ];
    check("fsck-repairs", &repairs.map(MutateOp::Repair).to_vec());
}

#[test]
fn backup_submit_messages() {
    let round = OpId { session: SessionId(5), sequence: 300 };
    let log = Mutation {
        fs: FsId(1),
        id: round,
        acknowledged_below: 299,
        cred: Cred::ROOT,
        op: MutateOp::Logged { ops: Vec::new() },
    };
    let part = MetaRequest { shard: ShardId(7), epoch: Epoch(12), number: 3, call: MetaCall::Mutate(Box::new(log)) };
    check(
        "lease-entrust",
        &[LeaseRequest::BackupSubmit { round, parts: vec![part] }, LeaseRequest::Withdraw { round }],
    );
}

fn loan() -> Loan {
    Loan { stripe: stripe(), txn: TxnId { source: ShardId(7), number: 4 }, geometry: CODE, chunk_bytes: 8192 }
}

#[test]
fn cross_shard_reference_messages() {
    let (loans, range) = (|| vec![loan()], ByteRange::new(300, 2));
    let extents = vec![Extent { range, location: Location::Inline("ab".into()) }];
    let share =
        MutateOp::Share(SharedBytes { ino: InodeId::new(ShardId(7), 9), range, extents, drop_privileges: true });
    check("meta-share", &(share, PeerAction::Lend { loans: loans() }, PeerAction::Return { loans: loans() }));
    let seen = FsckReply::Loans(LoansSeen { recorded: loans(), under_way: Vec::new() });
    let found = Finding::UnknownLoan { shard: ShardId(7), loan: loan() };
    check("fsck-loans", &(FsckRead::Loans { loans: loans() }, seen, found, Repair::Loans { loans: loans() }));
}

#[test]
fn chunk_messages() {
    let put = PutChunk {
        drive: DriveId(2),
        stripe: stripe(),
        index: 5,
        geometry: CODE,
        epoch: Epoch(12),
        crcs: vec![1, u32::MAX],
    };
    check("chunk-put-batch", &ChunkRequest::PutBatch { chunks: vec![put.clone(); 2], spare: true });
    check("chunk-put", &ChunkRequest::Put(put));
    let get = GetChunk { drive: DriveId(2), stripe: stripe(), index: 0, first_block: 3, blocks: 61 };
    check("chunk-get", &ChunkRequest::Get(get.clone()));
    check("chunk-get-checked", &ChunkRequest::GetChecked(get));
    let list = ChunkRequest::List { drive: DriveId(2), epoch: Epoch(12), after: Some((stripe(), 5)), limit: 4096 };
    check("chunk-list", &list);
    check("chunk-receipt", &ChunkReply::Put(receipt()));
    let results = vec![Ok(receipt()), Err(ChunkError::NoSpace { drive: DriveId(2) })];
    check("chunk-receipts", &ChunkReply::PutBatch(results));
    let corrupt = ChunkError::Corrupt { drive: DriveId(2), stripe: stripe(), index: 0, block: 3 };
    check("chunk-corrupt", &ChunkReply::Error(corrupt));
}

#[test]
fn cluster_messages() {
    check("cluster-get-map", &ClusterRequest::GetMap { newer_than: Epoch(300) });
    check("cluster-open", &ClusterRequest::OpenSession { client: "n1".into(), fs: "scratch".into() });
    let admin = |request| ClusterRequest::Admin { id: Uuid([3; 16]), request };
    let host =
        FormingHost { name: "s7".into(), address: "10.0.0.7:7440".into(), drives: vec![(Uuid([4; 16]), 1 << 40)] };
    check("cluster-add-host", &admin(AdminRequest::AddHost(host)));
    check("cluster-remove-host", &admin(AdminRequest::RemoveHost { name: "s7".into(), force: true }));
    let replica = ReplicaStatus {
        shard: ShardId(7),
        leads: true,
        term: 9,
        applied: 300,
        last: 301,
        voters: vec![HostId(1), HostId(2)],
        learners: vec![HostId(3)],
    };
    let drive = DriveStats {
        groups: vec![(PgId(3), 1 << 20)],
        times: DeviceTimes { writes: 7, write_us: 9000, reads: 300, read_us: 40_000 },
        ..DriveStats::empty(DriveId(2), 1 << 30)
    };
    let beat = Heartbeat {
        host: HostId(1),
        epoch: Epoch(12),
        drives: vec![drive],
        sessions: vec![SessionId(5)],
        replicas: vec![replica],
        flush_us: 4000,
        answers_us: vec![(HostId(2), 250)],
        rebuilds: vec![progress()],
        lacking: vec![(ShardId(7), 300)],
    };
    check("cluster-heartbeat", &ClusterRequest::Heartbeat(beat));
    let unwanted = vec![UnwantedReplica { shard: ShardId(7), term: 9, applied: 300 }];
    check("cluster-beaten", &ClusterReply::Heartbeat { epoch: Epoch(12), ended: vec![SessionId(5)], unwanted });
    check("cluster-host-stats", &ClusterRequest::HostStats);
    let counts = vec![(forebay_wire::stats::STORE_LOG_FLUSHES.into(), 300)];
    check("cluster-host-counted", &ClusterReply::HostStats(HostStats { name: "storage1".into(), counts }));
    check("cluster-session", &ClusterReply::Session { session: SessionId(5), timeout_ms: 30_000 });
}

#[test]
fn event_messages() {
    let (id, category, severity) = (Uuid([3; 16]), EventCategory::Host, EventSeverity::Critical);
    let body = EventBody { category, severity, actor: "root@n1".into(), text: "down".into() };
    let request = AdminRequest::DrainHost { name: "s7".into(), drain: true };
    check("cluster-admin-as", &ClusterRequest::AdminAs { id, actor: "root@n1".into(), request });
    check(
        "cluster-record-event",
        &(ClusterRequest::RecordEvent { id, body: body.clone() }, ClusterReply::EventRecorded(300)),
    );
    let (categories, before, since_s) = (vec![category], Some(300), Some(1_800_000_000));
    let query = EventQuery { after: 4, before, categories, severity, since_s, newest_first: true, limit: 100 };
    let events = vec![LoggedEvent { sequence: 5, request: Some(id), time_s: 1_800_000_000, body }];
    check("cluster-events", &(ClusterRequest::Events(query), ClusterReply::Events(EventPage { events, more: true })));
}

#[test]
fn host_change_messages() {
    let (uuid, hosts) = (Uuid([3; 16]), vec![(HostId(2), "10.0.0.9:7440".to_owned())]);
    let redirect = ClusterRequest::Redirect { cluster: uuid, hosts: hosts.clone() };
    check("cluster-set-addresses", &(redirect, AdminRequest::SetAddresses(hosts)));
    let prepare = ClusterRequest::PrepareDrive { host: HostId(2), path: "/d2".into(), size_bytes: 1 << 30 };
    check("cluster-prepare-drive", &(prepare, ClusterReply::Drive { uuid, size_bytes: 1 << 30 }));
    let keys = vec![KeyUse { fingerprint: "5b1f0c9e77a2".into(), connections: 3, peers: vec!["n1".into()] }];
    let status = ClusterReply::KeyStatus(KeyStatus { keys, problem: Some("gone".into()) });
    check("cluster-key-status", &(ClusterRequest::KeyStatus, status));
}

#[test]
fn activity_messages() {
    let mut total = IoCounts { metadata_operations: 7, fuse_bytes: 8192, ..IoCounts::default() };
    total.read.record(8192, 300);
    let (node, filesystem) = ("n1".into(), "scratch".into());
    let rows = vec![ActivityRow { id: 9, node, filesystem, job: Some(42), uid: 1000, total, ..ActivityRow::default() }];
    check("cluster-report-activity", &ClusterRequest::ReportActivity(rows.clone()));
    let query = ClusterRequest::Activity(ActivityQuery { job: Some(42), uid: Some(1000), within_ms: Some(6000) });
    check("cluster-activity", &(query, ClusterReply::Activity(ActivityRows { rows, truncated: true })));
}

fn progress() -> SlotProgress {
    SlotProgress {
        shard: ShardId(7),
        pg: PgId(3),
        index: 5,
        since: Epoch(12),
        done_bytes: 1 << 20,
        total_bytes: 1 << 30,
        whole: false,
        reason: "full".into(),
    }
}

#[test]
fn redundancy_messages() {
    let settings = Settings {
        rebuild_delay_ms: 600_000,
        rebuild_bytes_per_sec: 1 << 27,
        scrub_every_ms: 1_209_600_000,
        scrub_bytes_per_sec: 1 << 25,
        pack_bytes_per_sec: 1 << 26,
        balance_above_percent: 10,
        spare_percent: 17,
    };
    check(
        "cluster-configure",
        &ClusterRequest::Admin { id: Uuid([3; 16]), request: AdminRequest::Configure(settings) },
    );
    let drives = vec![(Uuid([4; 16]), 1 << 40)];
    for (name, request) in [
        ("cluster-add-drives", AdminRequest::AddDrives { host: "s1".into(), drives }),
        ("cluster-drain-drive", AdminRequest::DrainDrive { drive: DriveId(7), drain: true }),
        ("cluster-remove-drive", AdminRequest::RemoveDrive { drive: DriveId(7), force: false }),
    ] {
        check(name, &ClusterRequest::Admin { id: Uuid([3; 16]), request });
    }
    check("cluster-scrub", &ClusterRequest::Scrub { begin: true });
    let report = ScrubReport {
        begun_s: 1_800_000_000,
        took_ms: 3_600_000,
        chunks: 1000,
        bytes: 1 << 30,
        damaged: 2,
        absent: 1,
        left_out: vec!["drive-3 cannot be read".into()],
    };
    let scrub = ScrubStatus { ended: 1, last: Some(report.clone()), current: Some(report) };
    check("cluster-scrubs", &ClusterReply::Scrub(Box::new(scrub)));
    let slot = SlotMove { index: 5, since: Epoch(12), from: vec![DriveId(2), DriveId(9)] };
    let drives = (1..=6).map(DriveId).collect();
    let group = PlacementGroup { id: PgId(3), geometry: CODE, drives, writable: true, layout: 1, moves: vec![slot] };
    check("map-group", &group);
    let waiting = [WaitsFor::Return { left_ms: 300 }, WaitsFor::Spare];
    let waiting = waiting.map(|what| Waiting { drive: DriveId(2), slots: 24, what }).to_vec();
    let status = RebuildStatus {
        slots: vec![progress()],
        lacking: vec![(ShardId(7), 300)],
        bytes_per_sec: 1 << 26,
        waiting,
        unheard: vec![ShardId(9)],
    };
    check("cluster-rebuild", &status);
}

#[test]
fn tier_messages() {
    let spec = TaskSpec::Recall { fs: FsId(1), root: InodeId::ROOT, range: Some(ByteRange::new(0, 4096)) };
    check("tier-start", &TierRequest::Start { task: Uuid([3; 16]), spec: Box::new(spec) });
    let progress = Progress {
        version: 4,
        state: TaskState::Running,
        files: 10,
        done_files: 9,
        bytes: 1 << 33,
        done_bytes: 1 << 32,
        moved_bytes: 7,
        saved_bytes: 5,
    };
    check("tier-progress", &TierReply::Progress(progress));
    let probed = TierReply::Probed { files: 1, bytes: 2, file: Some("f".into()), pin: Uuid([8; 16]) };
    check("tier-probed", &probed);
}

#[test]
fn raft() {
    let message = |body| RaftMessage { shard: ShardId(7), from: HostId(1), to: HostId(2), term: 9, body };
    let entry = |index, data| RaftEntry { term: 9, index, data };
    let entries = vec![
        entry(6, RaftData::Empty),
        entry(7, RaftData::Shard("abc".as_bytes().into())),
        entry(8, RaftData::Members(MembersChange::AddLearner(HostId(3)))),
    ];
    let bodies = [
        RaftBody::Append { index: 5, log_term: 5, commit: 5, entries },
        RaftBody::AppendReply { index: 8, log_term: 0, commit: 7, reject: false, reject_hint: 0 },
        RaftBody::Vote { pre: true, index: 8, log_term: 9, commit: 7, commit_term: 9, transfer: false },
        RaftBody::VoteReply { pre: true, reject: true, commit: 7, commit_term: 9 },
        RaftBody::Heartbeat { commit: 7, context: "12345678".as_bytes().into() },
        RaftBody::HeartbeatReply { commit: 7, context: "12345678".as_bytes().into() },
        RaftBody::FetchState { index: 7, log_term: 9 },
        RaftBody::StateFailed,
        RaftBody::TakeOver,
    ];
    check("raft_messages", &RaftRequest::Messages(bodies.into_iter().map(message).collect()));
    check("raft_open_state", &RaftRequest::OpenState { shard: ShardId(7) });
    check("raft_next_rows", &RaftRequest::NextRows { transfer: 4, page: 2 });
    let rows = vec![("k".as_bytes().into(), "v".as_bytes().into())];
    check("raft_rows", &RaftReply::Rows { rows, end: true });
}

#[test]
fn lease_messages() {
    let (fs, ino, keep) = (FsId(1), InodeId::new(ShardId(7), 9), Some(LeaseMode::Shared));
    let shards = vec![Registration { shard: ShardId(7), number: 1 << 32, seen: 4 }];
    check("lease-poll", &LeaseRequest::Poll { session: SessionId(5), shards, wait_ms: 2500 });
    let leases = vec![ReleasedLease { fs, ino, keep, number: 5 }];
    check("lease-give", &LeaseRequest::Give { session: SessionId(5), shard: ShardId(7), number: 1 << 32, leases });
    let (session, shard, inodes) = (SessionId(5), ShardId(7), vec![ino]);
    check("lease-offer", &LeaseRequest::Offer { session, shard, number: 1 << 32, fs, inodes });
    let revokes = vec![Revoke { fs, ino, mode: LeaseMode::Shared, keep: None, number: 5 }];
    check(
        "lease-standings",
        &LeaseReply::Statuses(vec![LeaseStatus::Valid { told: 5, revokes }, LeaseStatus::Unknown]),
    );
}

#[test]
fn lock_messages() {
    let (ino, lock) = (InodeId::new(ShardId(7), 9), lock());
    let calls = [
        LockCall::Test { ino, lock },
        LockCall::Try { ino, lock },
        LockCall::Wait { ino, lock, wait: 3, overtakes: true, wait_ms: 2500 },
        LockCall::Withdraw { ino, lock, wait: 3, asked: 8, before: vec![lock] },
        LockCall::Unlock { ino, span: lock.span() },
        LockCall::Close { ino, handle: 6, flock: Some(7) },
    ];
    let (fs, session, shard) = (FsId(1), SessionId(5), ShardId(7));
    let request = |call| LockRequest { shard, fs, session, number: 1 << 32, op: 9, answered_below: 8, call };
    check("lock-calls", &calls.into_iter().map(request).collect::<Vec<_>>());
    let refusals = [LockRefusal::Conflict, LockRefusal::Deadlock, LockRefusal::TooMany].map(LockReply::Refused);
    let replies = [LockReply::Held, LockReply::Waits, LockReply::InTheWay(Some(lock)), LockReply::Done];
    check("lock-replies", &replies.into_iter().chain(refusals).collect::<Vec<_>>());
    check("lock-error", &LockReply::Error(MetaError::Busy));
}
