//! A snapshot keeps the rows and the data of one moment, whatever happens to the filesystem afterwards.

mod data;
mod histories;
mod rewrite;
mod steps;

use bytes::Bytes;
use forebay_env::Pair;
use forebay_types::{Cred, FsId, InodeId, LifetimeClass, SessionId, ShardId, StripeId, Timestamp};
use forebay_wire::meta::{MetaReply, MutateOp, Pause, ReadOp, SnapshotOp, SnapshotReply};

use super::bytes::{commit, extent, receipts, stripe_at};
use super::world::{FS, World};
use crate::key::{self, Keys};
use crate::snapshot::{View, versions};
use crate::store::Store;
use crate::{OpenTable, host_mutation};

const S0: ShardId = ShardId(0);
const ROOT: Cred = Cred::ROOT;

fn id(number: u32) -> FsId {
    FsId(FsId::FIRST_SNAPSHOT.0 + number)
}

fn shards(world: &World) -> Vec<ShardId> {
    world.hosts.iter().map(|host| host.shard.id()).collect()
}

fn not_yet() -> MetaReply {
    MetaReply::Snapshot(Box::new(SnapshotReply::NotYet))
}

fn step(world: &mut World, shard: ShardId, fs: FsId, op: SnapshotOp) -> MetaReply {
    world.submit(shard, host_mutation(fs, MutateOp::Snapshot(op))).expect("a step starts no transaction")
}

/// Repeats a step until all shards have finished it. Returns the number of rounds.
fn everywhere(world: &mut World, fs: FsId, op: SnapshotOp) -> usize {
    for round in 1..1000 {
        let replies: Vec<MetaReply> = shards(world).into_iter().map(|shard| step(world, shard, fs, op)).collect();
        if replies.iter().all(|reply| *reply == MetaReply::Done) {
            return round;
        }
        assert!(replies.iter().all(|reply| *reply == MetaReply::Done || *reply == not_yet()), "{op:?}: {replies:?}");
        world.happen();
    }
    panic!("{op:?} does not end");
}

/// Takes a snapshot, and returns the live rows at its cut.
fn take(world: &mut World, id: FsId) -> Vec<Pair> {
    everywhere(world, FS, SnapshotOp::Pause { id, step: 0, pause: Pause::Transactions });
    everywhere(world, FS, SnapshotOp::Pause { id, step: 1, pause: Pause::Everything });
    everywhere(world, FS, SnapshotOp::Cut { id, step: 1 });
    let rows = rows_of(world, FS);
    everywhere(world, FS, SnapshotOp::Resume { id });
    rows
}

/// Restores or clones a snapshot. Returns the resulting rows and the number of pages.
fn copy(world: &mut World, id: FsId, snapshot: FsId, into: FsId) -> (Vec<Pair>, usize) {
    everywhere(world, into, SnapshotOp::Pause { id, step: 0, pause: Pause::Everything });
    let pages = everywhere(world, into, SnapshotOp::Copy { id, snapshot });
    let rows = rows_of(world, into);
    everywhere(world, into, SnapshotOp::Resume { id });
    (rows, pages)
}

fn delete(world: &mut World, id: FsId) -> usize {
    everywhere(world, FS, SnapshotOp::Drop { id })
}

/// The rows of a filesystem or a snapshot in all shards, with 0 for the filesystem in their keys.
fn rows_of(world: &World, fs: FsId) -> Vec<Pair> {
    let mut all = Vec::new();
    for host in &world.hosts {
        let tx = host.shard.view(Timestamp::default());
        if fs.is_snapshot() {
            let view = View::open(&tx, fs).unwrap();
            all.extend(rows_in(&view, tx.keys, view.fs));
        } else {
            all.extend(rows_in(tx.store(), tx.keys, fs));
        }
    }
    all.iter_mut().for_each(|(row, _)| row[4..8].fill(0));
    all
}

/// Also asserts that all of the store's ways of reading agree.
fn rows_in(store: &dyn Store, keys: Keys, fs: FsId) -> Vec<Pair> {
    let mut all = Vec::new();
    for table in versions::TABLES {
        let (start, end) = keys.of_fs(table, fs);
        let rows = store.scan(&start, &end, usize::MAX).unwrap();
        assert_eq!(store.last(&start, &end).unwrap().as_ref(), rows.last());
        for (place, (row, value)) in rows.iter().enumerate().step_by(rows.len() / 8 + 1) {
            assert_eq!(store.get(row).unwrap().as_ref(), Some(value));
            assert_eq!(store.last(&start, row).unwrap().as_ref(), rows[..place].last());
            let behind = [&row[..], &[0][..]].concat();
            assert_eq!(store.scan(&behind, &end, 1).unwrap().first(), rows.get(place + 1));
        }
        all.extend(rows);
    }
    all
}

/// The number of stored versions in all shards.
fn version_count(world: &mut World) -> usize {
    let mut count = 0;
    for shard in shards(world) {
        for table in [b'E', key::VERSIONS] {
            count += world.rows(shard).all(table).iter().filter(|(row, _)| versions::is_version(&row[3..])).count();
        }
    }
    count
}

fn read(world: &World, fs: FsId, cred: &Cred, op: ReadOp) -> MetaReply {
    world.hosts[0].shard.read(fs, SessionId(0), cred, &op, &mut OpenTable::new())
}

/// Writes a piece of a file into a new stripe.
fn write(world: &mut World, ino: InodeId, offset: u64, len: u64) -> StripeId {
    let allocate = MutateOp::AllocateStripes { count: 1, class: LifetimeClass::Job };
    let MetaReply::Stripes { stripes, .. } = world.ok(&ROOT, ino.shard(), allocate) else { panic!("no stripes") };
    let extents = vec![extent(offset, len, stripe_at(stripes[0], 0))];
    world.ok(&ROOT, ino.shard(), commit(ino, extents, receipts(stripes[0], 3)));
    stripes[0]
}

fn unlink(name: &'static str) -> MutateOp {
    MutateOp::Unlink { parent: InodeId::ROOT, name: Bytes::from(name) }
}
