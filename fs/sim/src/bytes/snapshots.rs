//! Takes and deletes snapshots during the workload. The last one must keep its data through overwrites, removals,
//! defragmentation and rebuild.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use forebay_meta::{CutDriver, CutProgress};
use forebay_types::{ByteRange, Cred, FsId, InodeId, SessionId};
use forebay_wire::meta::{MetaCall, MetaReply, MutateOp, ReadOp, SnapshotOp};

use super::programs::Program;
use super::world::{FS, MS, World};
use crate::check::Rule;
use crate::host::nothing_open;

/// Attempts to read a range, and the pause between them.
const READ_ATTEMPTS: u32 = 100;
const READ_PAUSE_NS: u64 = 500 * MS;

type Files = BTreeMap<InodeId, Vec<u8>>;

/// The snapshots of a run.
#[derive(Default)]
pub(super) struct Snapshots {
    /// The only one that is kept, with the files as they were at its cut.
    newest: RefCell<Option<(FsId, Files)>>,
    pub taken: Cell<usize>,
    /// A cut or a deletion is in progress.
    pub is_busy: Cell<bool>,
}

impl Snapshots {
    /// Takes snapshots until faults stop.
    pub async fn run(self: Rc<Self>, world: Rc<World>) {
        let mut id = FsId::FIRST_SNAPSHOT;
        loop {
            let nanos = world.rng.borrow_mut().around(world.profile.snapshot_mean);
            world.tasks.sleep(nanos).await;
            if world.calm.get() {
                return;
            }
            id.0 += 1;
            self.is_busy.set(true);
            let unwanted = match cut(&world, id).await {
                Some(files) => {
                    self.taken.set(self.taken.get() + 1);
                    self.newest.replace(Some((id, files))).map(|(older, _)| older)
                }
                None => Some(id),
            };
            if let Some(id) = unwanted {
                delete(&world, id).await;
            }
            self.is_busy.set(false);
        }
    }

    /// Reads every file of the newest snapshot from the drives, once the cluster is quiescent.
    pub async fn check(&self, world: &World, reader: &Program) {
        let Some((id, files)) = self.newest.take() else { return };
        for (ino, wanted) in files {
            let fault = match read(world, reader, id, ino).await {
                Ok(bytes) if bytes == wanted => continue,
                Ok(bytes) => format!("has other data: {} bytes, and {} at its cut", bytes.len(), wanted.len()),
                Err(reason) => format!("cannot be read: {reason}"),
            };
            world.oracle.borrow_mut().violated(Rule::SnapshotRight, format!("{ino} of snapshot {id} {fault}"));
        }
    }
}

/// Takes a snapshot, and returns the files that it must hold. Returns `None` if it was given up.
async fn cut(world: &Rc<World>, id: FsId) -> Option<Files> {
    let (mut driver, mut files) = (CutDriver::new(FS, id, world.tasks.now() / MS), None);
    loop {
        let mut replies = Vec::new();
        for shard in world.shard_ids() {
            // Programs take no exclusive leases here, so there is nothing to flush.
            let MetaCall::Mutate(mutation) = driver.call() else {
                replies.push(Some(MetaReply::Done));
                continue;
            };
            if matches!(mutation.op, MutateOp::Snapshot(SnapshotOp::Resume { .. })) && files.is_none() {
                files = Some(world.oracle.borrow().files.clone());
            }
            replies.push(Some(world.carry_out(shard, mutation.op).await));
        }
        match driver.advance(world.tasks.now() / MS, &replies) {
            CutProgress::Next { after_ms } => world.tasks.sleep(after_ms * MS).await,
            CutProgress::Taken => return files,
            CutProgress::Failed(_) => return None,
        }
    }
}

async fn delete(world: &Rc<World>, id: FsId) {
    for shard in world.shard_ids() {
        while world.carry_out(shard, MutateOp::Snapshot(SnapshotOp::Drop { id })).await != MetaReply::Done {
            world.tasks.sleep(5 * MS).await;
        }
    }
}

/// Reads a whole file of a snapshot.
async fn read(world: &World, reader: &Program, id: FsId, ino: InodeId) -> Result<Vec<u8>, String> {
    let (mut bytes, mut failures) = (Vec::new(), 0);
    loop {
        let start = bytes.len() as u64;
        let op = ReadOp::Extents { ino, range: ByteRange::between(start, u64::MAX), must: false };
        let reply =
            world.look(ino.shard(), |_, shard, _| shard.read(id, SessionId(0), &Cred::ROOT, &op, &mut nothing_open()));
        if let Some(MetaReply::Extents { attr, extents, covered_to, .. }) = &reply {
            if start >= attr.size {
                return Ok(bytes);
            }
            if let Ok(more) = reader.fetch(extents, ByteRange::between(start, attr.size.min(*covered_to))).await {
                bytes.extend(more);
                continue;
            }
        }
        failures += 1;
        if failures == READ_ATTEMPTS {
            return Err(format!("at {start}, the shard replies {reply:?}"));
        }
        world.tasks.sleep(READ_PAUSE_NS).await;
        reader.refresh().await;
    }
}
