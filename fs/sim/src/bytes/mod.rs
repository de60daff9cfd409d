//! The data-path simulation: file data and drives of a whole cluster.
//!
//! It runs the real cores of drives, of the cluster group (placement, rebuild, balancing, health), of shards' stripe
//! accounting, and of client write-back, read caching and defragmentation. Hosts crash and lose unflushed writes,
//! stall, are partitioned, drain and join. Leaders change and messages are lost. Drives break, hang, lose writes and
//! corrupt blocks. Faults never exceed what the erasure code must survive.
//!
//! Every read must return the data that was written. Once the cluster is quiescent, every referenced stripe must have
//! all its chunks on the right drives, and drives must hold nothing else ([`check`]).
//!
//! [`metadata`] is either replicated on the hosts and subject to their faults, as in production ([`replicas`]), or one
//! shared copy per shard ([`shards`]). Each production task is also a task here ([`tasks`]), so the models read like
//! the code that they stand for.

mod boundaries;
mod buffers;
mod check;
mod contact;
mod dedup;
mod device;
mod drive;
mod group;
mod host;
mod injector;
mod metadata;
mod near;
mod oracle;
mod packer;
mod profile;
mod programs;
mod rebuild;
mod replicas;
mod shards;
mod snapshots;
mod stripes;
mod tasks;
mod world;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use forebay_types::InodeId;
use forebay_wire::meta::{MetaReply, MutateOp};
use futures::FutureExt;

use crate::check::Rule;
use crate::faults::InjectedBug;
use crate::world::Outcome;
pub use boundaries::Victims;
use profile::FeatureLevel;
use programs::Program;
use snapshots::Snapshots;
use world::{MS, World};

/// Time limit for reaching quiescence, and the interval between checks.
const QUIESCE_LIMIT_NS: u64 = 900_000 * MS;
const CHECK_INTERVAL_NS: u64 = 1_000 * MS;

/// Creates the root and one directory per shard. Files live in their directory's shard.
async fn directories(world: Rc<World>) -> Vec<InodeId> {
    world.carry_out(InodeId::ROOT.shard(), MutateOp::MakeRoot).await;
    let mut found = vec![InodeId::ROOT];
    for n in 0..100 {
        let (parent, name, mode) = (InodeId::ROOT, Bytes::from(format!("d{n}")), 0o700.into());
        let made = world.carry_out(parent.shard(), MutateOp::Mkdir { parent, name, mode }).await;
        if let MetaReply::Entry { ino, .. } = made
            && found.iter().all(|other| other.shard() != ino.shard())
        {
            found.push(ino);
        }
        if found.len() == usize::from(world.profile.shards) {
            break;
        }
    }
    found
}

/// Runs setup work to completion, advancing time as needed. Returns `None` if it never completes. With unreplicated
/// shards it takes no time.
fn first<T: 'static>(world: &Rc<World>, mut work: impl Future<Output = T> + Unpin + 'static) -> Option<T> {
    if let Some(done) = (&mut work).now_or_never() {
        return Some(done);
    }
    let done = Rc::new(RefCell::new(None));
    let tell = done.clone();
    world.tasks.spawn(tasks::TaskGroup::WORLD, async move { *tell.borrow_mut() = Some(work.await) });
    rest(world, || done.borrow().is_none().then(|| "the shards have no leader".into()));
    done.take()
}

/// Advances time until `why_not_quiescent` returns `None`, and otherwise reports its reason as a violation.
fn rest(world: &World, why_not_quiescent: impl Fn() -> Option<String>) {
    let end = world.tasks.now() + QUIESCE_LIMIT_NS;
    while let Some(reason) = why_not_quiescent() {
        let passed = world.tasks.run_until(world.tasks.now() + CHECK_INTERVAL_NS);
        let mut oracle = world.oracle.borrow_mut();
        if let Err(reason) = passed {
            return oracle.violated(Rule::ComesToRest, reason);
        }
        if world.tasks.now() >= end {
            return oracle.violated(Rule::ComesToRest, reason);
        }
        if !oracle.violations.is_empty() {
            return;
        }
    }
}

/// Runs the data-path simulation for a seed with unreplicated shards, optionally with an injected bug.
#[must_use]
pub fn run_bytes(seed: u64, bug: Option<InjectedBug>) -> Outcome {
    run_in(World::new(seed, bug, FeatureLevel::Devices))
}

/// Like [`run_bytes`], but with shards replicated on the hosts as in production.
#[must_use]
pub fn run_whole(seed: u64, bug: Option<InjectedBug>) -> Outcome {
    run_in(World::new(seed, bug, FeatureLevel::Copies))
}

/// [`run_whole`] with snapshots. The data of the last one is read back at the end.
#[must_use]
pub fn run_whole_snapshots(seed: u64) -> Outcome {
    run_in(World::new(seed, None, FeatureLevel::Snapshots))
}

/// [`run_whole_snapshots`] with deduplication.
#[must_use]
pub fn run_deduplicated(seed: u64) -> Outcome {
    run_in(World::new(seed, None, FeatureLevel::Dedup))
}

/// A short [`run_whole`] whose only fault is a crash at the given effect boundary, counted from 0. Returns `None` if
/// the run has fewer boundaries.
#[must_use]
pub fn run_crashed(seed: u64, boundary: u64, victims: Victims, bug: Option<InjectedBug>) -> Option<Outcome> {
    let world = World::brief(seed, (boundary, victims), bug);
    let outcome = run_in(world.clone());
    (world.boundaries.crash_after.get().is_none() || !outcome.violations.is_empty()).then_some(outcome)
}

/// [`run_whole`] without copies between files, so that older regression seeds replay unchanged.
#[must_use]
pub fn run_uncopied(seed: u64) -> Outcome {
    run_in(World::new(seed, None, FeatureLevel::Compared))
}

/// [`run_whole`] without shared stripes or compression, so that older regression seeds replay unchanged.
#[must_use]
pub fn run_unshared(seed: u64) -> Outcome {
    run_in(World::new(seed, None, FeatureLevel::Replicas))
}

/// [`run_bytes`] without silent device faults, so that older regression seeds replay unchanged.
#[must_use]
pub fn run_sound(seed: u64) -> Outcome {
    run_in(World::new(seed, None, FeatureLevel::Buffers))
}

/// [`run_sound`] without write-back or defragmentation, so that older regression seeds replay unchanged.
#[must_use]
pub fn run_unbuffered(seed: u64) -> Outcome {
    run_in(World::new(seed, None, FeatureLevel::Waiting))
}

fn run_in(world: Rc<World>) -> Outcome {
    let set_up = world.clone();
    let begun = first(
        &world,
        Box::pin(async move {
            set_up.set_up().await;
            directories(set_up).await
        }),
    );
    let directories = begun.unwrap_or_default();
    world.tasks.spawn(tasks::TaskGroup::WORLD, check::inspect(world.clone()));
    let crew = injector::Crew::begin(&world, directories.clone());
    let snapshots = Rc::new(Snapshots::default());
    if world.profile.snapshot_mean > 0 {
        world.tasks.spawn(tasks::TaskGroup::WORLD, snapshots.clone().run(world.clone()));
    }
    if let Err(reason) = world.tasks.run_until(world.profile.active_ns) {
        world.oracle.borrow_mut().violated(Rule::ComesToRest, reason);
    }
    crew.calm(&world);
    rest(&world, || snapshots.is_busy.get().then(|| "a snapshot is being taken or deleted".into()));
    rest(&world, || crew.is_busy().or_else(|| (world.packing.get() > 0).then(|| "files are being packed".into())));
    let (sessions, all) = (crew.sessions(&world), world.clone());
    first(
        &world,
        Box::pin(async move {
            for session in sessions {
                injector::end_session(&all, session).await;
            }
        }),
    );
    rest(&world, || check::why_not_quiescent(&world));
    if world.oracle.borrow().violations.is_empty() {
        let reader = Program::new(&world, metadata::OUTSIDE, directories, Vec::new());
        reader.contact.begin(tasks::TaskGroup::WORLD);
        let looked = Rc::new(std::cell::Cell::new(false));
        let (done, all, snapshots) = (looked.clone(), world.clone(), snapshots.clone());
        world.tasks.spawn(tasks::TaskGroup::WORLD, async move {
            check::at_rest(&all, &reader).await;
            snapshots.check(&all, &reader).await;
            done.set(true);
        });
        rest(&world, || (!looked.get()).then(|| "files are still being read".into()));
    }
    let oracle = world.oracle.borrow();
    let outcome = Outcome {
        digest: world.tasks.digest(),
        operations: oracle.operations,
        answered: oracle.answered,
        cached: 0,
        range_writes: 0,
        reclaimed_range_writes: 0,
        prefetched_names: 0,
        logged_reservations: 0,
        snapshots: snapshots.taken.get(),
        shared_blocks: world.duplicates.shared.get(),
        events: world.tasks.count.get(),
        virtual_ms: world.tasks.now() / MS,
        longest_ms: 0,
        profile: format!("{:?}", world.profile),
        violations: oracle.violations.clone(),
    };
    drop(oracle);
    world.end();
    outcome
}
