//! Checks of the quiescent state: every live stripe has its chunks on the right drives, drives hold nothing else, and
//! files contain what was written.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use forebay_drive::{BLOCK, BlockSelection, ChunkKey};
use forebay_types::{ByteRange, DriveId, InodeId, Timestamp};

use super::metadata::AnyShard;
use super::programs::Program;
use super::world::{FS, MS, World};
use crate::check::Rule;
use crate::check::examine::Inspector;

/// Far longer than any operation takes without faults.
const OPERATION_LIMIT_NS: u64 = 120_000 * MS;
const END_OF_TIME: Timestamp = Timestamp { secs: i64::MAX / 2, nanos: 0 };

/// Returns the chunks that each drive should hold.
fn wanted(world: &World) -> BTreeMap<DriveId, BTreeSet<ChunkKey>> {
    let map = world.true_map();
    let mut wanted: BTreeMap<DriveId, BTreeSet<ChunkKey>> =
        map.drives.iter().map(|drive| (drive.id, BTreeSet::new())).collect();
    for shard in world.shard_ids() {
        for group in &map.groups {
            let live = |shard: &AnyShard| shard.stripes_of(group.id, None, usize::MAX).expect("store failed").0;
            for facts in world.look(shard, |_, shard, _| live(shard)).unwrap_or_default() {
                for (index, drive) in (0_u8..).zip(&group.drives) {
                    wanted.entry(*drive).or_default().insert((facts.stripe, index));
                }
            }
        }
    }
    wanted
}

/// Describes a shard's remaining work on stripes, if any.
fn unfinished(shard: &AnyShard) -> Option<String> {
    if let Some(stripe) = shard.garbage(END_OF_TIME, 1).expect("store failed").first() {
        return Some(format!("{stripe} is garbage"));
    }
    if shard.has_pins().expect("store failed") {
        return Some(format!("{} has pins", shard.id()));
    }
    let count = shard.degraded_count().expect("store failed");
    (count > 0).then(|| format!("{count} stripes of {} lack chunks: {:?}", shard.id(), shard.lacking(None, 1)))
}

/// Returns why the cluster is not yet quiescent.
pub(super) fn why_not_quiescent(world: &World) -> Option<String> {
    let map = world.true_map();
    if let Some(host) = map.hosts.iter().find(|host| world.map_of(host.id).epoch != map.epoch) {
        return Some(format!("{} has an old map", host.id));
    }
    for shard in world.shard_ids() {
        let busy = world.look(shard, |leader, shard, _| leader.map(|_| unfinished(shard))).flatten();
        if let Some(reason) = busy.unwrap_or_else(|| Some(format!("{shard} has no leader"))) {
            return Some(reason);
        }
    }
    if let Some(reason) = world.replicas().and_then(|replicas| replicas.why_not_quiescent(&map)) {
        return Some(reason);
    }
    if let Some(group) = map.groups.iter().find(|group| !group.moves.is_empty()) {
        return Some(format!("slots are still moving: {group:?}"));
    }
    for (drive, wanted) in wanted(world) {
        let host = map.drive(drive).and_then(|entry| world.host(entry.host));
        let Some(open) = host.and_then(|host| host.drive(drive)) else {
            return Some(format!("{drive} is not there and should have {} chunks", wanted.len()));
        };
        let Some((held, _)) = open.list(None, usize::MAX, true) else { return Some(format!("{drive} is closed")) };
        let held: BTreeSet<ChunkKey> = held.into_iter().collect();
        if let Some(key) = wanted.symmetric_difference(&held).next() {
            let has = if held.contains(key) { "has" } else { "does not have" };
            return Some(format!("{drive} {has} {key:?}: {:?}", map.group(key.0.pg())));
        }
    }
    // Every host must have completed a clean scrub since the faults stopped.
    map.hosts.iter().filter_map(|entry| world.host(entry.id)).find_map(|host| match &*host.scrubs.borrow() {
        (0 | 1, _) if world.profile.scrubs => Some(format!("{} has not gone through its drives", host.id)),
        (_, found) => found.first().map(|found| format!("{}: {found}", host.id)),
    })
}

/// Runs `fsck` repeatedly during the workload; it must find nothing.
pub(super) async fn inspect(world: Rc<World>) {
    let mut inspector = Inspector::new(FS, world.profile.shards, world.profile.active_ns);
    while !world.calm.get() {
        world.tasks.sleep(inspector.pause()).await;
        let found = inspector.ask(|id, question, pages| {
            world.look(id, |leader, shard, _| Some(pages.answer(leader?, shard, FS, question))).flatten()
        });
        found.into_iter().for_each(|found| world.oracle.borrow_mut().violated(Rule::FsckClean, found));
    }
}

/// Runs the final checks.
pub(super) async fn at_rest(world: &World, reader: &Program) {
    for shard in world.shard_ids() {
        let found = world.look(shard, |_, shard, _| shard.fsck().expect("store failed"));
        if let Some(found) = found.filter(|found| !found.is_empty()) {
            world.oracle.borrow_mut().violated(Rule::FsckClean, format!("{shard}: {found:?}"));
        }
    }
    world.check_replicas();
    let map = world.true_map();
    let with_counter = |(drive, keys)| {
        let open = world.host(map.drive(drive)?.host)?.drive(drive)?;
        Some((drive, keys, open.stats().live_bytes, open))
    };
    // Take all counters before the first read: reads take time, in which the balancer may start a move.
    let drives: Vec<_> = wanted(world).into_iter().filter_map(with_counter).collect();
    for (drive, keys, counted, open) in drives {
        let mut live_bytes = 0;
        for key in keys {
            let written =
                world.oracle.borrow().stripes.get(&key.0).map(|written| written.chunks[usize::from(key.1)].clone());
            let bytes = written.as_ref().map_or(BLOCK, |chunk| chunk.len()) as u32;
            live_bytes += u64::from(bytes);
            let found = open.get(key, BlockSelection::all_of(bytes)).await.map(|(payload, _)| payload).ok();
            if found != written {
                let detail = format!("{drive} has wrong data for {key:?}");
                world.oracle.borrow_mut().violated(Rule::RedundancyWhole, detail);
            }
        }
        if counted != live_bytes {
            let detail = format!("{drive} counts {counted} bytes and has {live_bytes}");
            world.oracle.borrow_mut().violated(Rule::SpaceCounted, detail);
        }
    }
    let files: Vec<(InodeId, u64)> =
        world.oracle.borrow().files.iter().map(|(ino, bytes)| (*ino, bytes.len() as u64)).collect();
    for (ino, size) in files {
        if let Err(reason) = reader.read(ino, ByteRange::new(0, size), OPERATION_LIMIT_NS).await {
            world.oracle.borrow_mut().violated(Rule::BytesRight, format!("{ino} cannot be read: {reason}"));
        }
    }
}
