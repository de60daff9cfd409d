//! Golden encodings of the messages about snapshots and their uploads.

use forebay_types::{FsId, InodeId, ObjectRef, ShardId, TierId};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::meta::{
    HeldSpace, MetaReply, MutateOp, Pause, ReadOp, SnapshotInode, SnapshotOp, SnapshotRead, SnapshotReply,
};
use forebay_wire::snapshot::{
    CopyJob, Schedule, SnapshotAdmin, SnapshotCatalog, SnapshotEntry, SnapshotNote, SnapshotState,
};
use forebay_wire::tier::{TaskSpec, TierReply, TierRequest};

use super::{check, extents, file_attr, stripe};

const FS: FsId = FsId(1);
const SNAPSHOT: FsId = FsId((1 << 31) + 3);
const COPY: FsId = FsId((1 << 31) + 4);

#[test]
fn shard_messages() {
    let (id, ino) = (SNAPSHOT, InodeId::new(ShardId(7), 9));
    let steps = [
        SnapshotOp::Pause { id, step: 2, pause: Pause::Transactions },
        SnapshotOp::Pause { id, step: 300, pause: Pause::Everything },
        SnapshotOp::Cut { id, step: 300 },
        SnapshotOp::Resume { id },
        SnapshotOp::Drop { id },
        SnapshotOp::Copy { id: COPY, snapshot: id },
    ];
    check("snapshot-steps", &Vec::from(steps.map(MutateOp::Snapshot)));
    let reads = [
        SnapshotRead::Flush { id },
        SnapshotRead::Shared { inodes: vec![InodeId::ROOT, ino] },
        SnapshotRead::Space { from: "key".as_bytes().into() },
        SnapshotRead::Inodes { after: ino },
    ];
    check("snapshot-reads", &Vec::from(reads.map(ReadOp::Snapshot)));
    let held = HeldSpace { snapshot: id, stripe: Some(stripe()), bytes: 300, live_bytes: 4096, stripe_bytes: 1 << 20 };
    let inode = SnapshotInode { attr: file_attr(ino), target: "a/b".as_bytes().into(), extents: Some(extents()) };
    let replies = [
        SnapshotReply::NotYet,
        SnapshotReply::Shared(vec![ino]),
        SnapshotReply::Space { held: vec![held], next: Some("key".as_bytes().into()) },
        SnapshotReply::Inodes { inodes: vec![inode], next: Some(ino) },
    ];
    check("snapshot-replies", &Vec::from(replies.map(|reply| MetaReply::Snapshot(Box::new(reply)))));
}

#[test]
fn catalog_messages() {
    let (fs, id) = (FS, SNAPSHOT);
    let schedule = Schedule { fs, name: "hourly".into(), every_s: 3600, keep: 24 };
    let changes = [
        SnapshotAdmin::Create { fs, name: "monday".into() },
        SnapshotAdmin::Delete { id, force: true },
        SnapshotAdmin::Restore { id },
        SnapshotAdmin::Clone { id, name: "experiment".into() },
        SnapshotAdmin::SetSchedule(schedule.clone()),
        SnapshotAdmin::RemoveSchedule { fs, name: "hourly".into() },
    ];
    check("snapshot-admin", &(Vec::from(changes.map(AdminRequest::Snapshot)), ClusterReply::Snapshot { id }));
    let notes = [
        SnapshotNote::Hold { id, job: 4711 },
        SnapshotNote::Release { id, job: 4711 },
        SnapshotNote::Taken { id },
        SnapshotNote::Failed { id, reason: "a shard is down".into() },
        SnapshotNote::Dropped { id },
        SnapshotNote::Copied { id: COPY },
    ];
    check("snapshot-notes", &Vec::from(notes.map(ClusterRequest::SnapshotNote)));
    let entry = |state| SnapshotEntry {
        id,
        fs,
        name: "monday".into(),
        time_s: 1_800_000_000,
        state,
        schedule: Some("hourly".into()),
    };
    let catalog = SnapshotCatalog {
        snapshots: Vec::from([SnapshotState::Creating, SnapshotState::Ready, SnapshotState::Deleting].map(entry)),
        schedules: vec![schedule],
        copies: vec![CopyJob { id: COPY, snapshot: id, into: FsId(2) }],
        holds: vec![(id, 4711)],
        failures: vec![(id, "a shard is down".into())],
    };
    check(
        "snapshot-catalog",
        &(ClusterRequest::Snapshots { fs: Some(fs) }, ClusterReply::Snapshots(Box::new(catalog))),
    );
}

#[test]
fn mover_messages() {
    let tier = TierId(2);
    let object = ObjectRef { tier, key: "a/b".into(), etag: "e".into(), object_bytes: 1 << 40, offset: 5 };
    check("tier-read-cold", &(TierRequest::ReadCold { object, len: 3 }, TierReply::Data("abc".as_bytes().into())));
    check("tier-upload", &TaskSpec::Upload { fs: FS, snapshot: SNAPSHOT, tier });
    check("tier-download", &TaskSpec::Download { fs: FS, tier, manifest: "uploads/3.1".into() });
}
