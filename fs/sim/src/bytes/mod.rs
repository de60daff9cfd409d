//! Bytes and drives of a whole cluster, in a world of their own.
//!
//! Drives, the cluster group with what it decides about placement, rebuilds, balance and health, the shards with what they know of
//! stripes, what clients keep back of what was written and what they keep of what they read, and what is packed are the real cores.
//! Around them hosts crash and lose what their devices had not flushed, stand still, are cut off, are
//! drained and join; leaders change; messages get lost; drives break and are replaced, stop answering, or do not write what they say
//! that they have written, and blocks of them rot: but never so much at once that more is lost than was promised to be safe.
//!
//! What must hold: a read tells the bytes that were written there, whatever has happened to the drives since; and at rest
//! every stripe that a file names has all of its chunks where they should be, and drives have nothing else ([`check`]).
//!
//! Metadata is there in two ways ([`metadata`]): as it is in earnest, replicas of shards on the hosts that have the drives, which crash, stand still and
//! are cut off with them ([`replicas`]); or simple, a shard being one copy that its leaders share ([`shards`]). What is a task in a shell is
//! one here ([`tasks`]), so twins read like what they are twins of.

mod book;
mod boundaries;
mod buffers;
mod check;
mod contact;
mod device;
mod drive;
mod group;
mod host;
mod metadata;
mod mishaps;
mod near;
mod packer;
mod programs;
mod rebuild;
mod replicas;
mod shards;
mod stripes;
mod tasks;
mod weather;
mod world;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use forebay_types::InodeId;
use forebay_wire::meta::{MetaReply, MutateOp};
use futures::FutureExt;

use crate::check::Rule;
use crate::faults::Sabotage;
use crate::world::Outcome;
pub use boundaries::Victims;
use programs::Program;
use weather::Reach;
use world::{MS, World};

/// Longest time until everything has come to rest, and how often that is looked for.
const REST_NS: u64 = 900_000 * MS;
const LOOK_NS: u64 = 1_000 * MS;

/// The root, and a directory in each shard: files are in the shard of theirs.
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
        if found.len() == usize::from(world.weather.shards) {
            break;
        }
    }
    found
}

/// Does what comes before everything else, and lets time pass until it is done; nothing where that does not happen. With one copy of each
/// shard it takes no time.
fn first<T: 'static>(world: &Rc<World>, mut work: impl Future<Output = T> + Unpin + 'static) -> Option<T> {
    if let Some(done) = (&mut work).now_or_never() {
        return Some(done);
    }
    let done = Rc::new(RefCell::new(None));
    let tell = done.clone();
    world.tasks.spawn(tasks::Life::WORLD, async move { *tell.borrow_mut() = Some(work.await) });
    rest(world, || done.borrow().is_none().then(|| "nobody leads the shards".into()));
    done.take()
}

/// Lets time pass until it is so; otherwise says why it is not.
fn rest(world: &World, unrest: impl Fn() -> Option<String>) {
    let end = world.tasks.now() + REST_NS;
    while let Some(reason) = unrest() {
        let passed = world.tasks.run_until(world.tasks.now() + LOOK_NS);
        let mut book = world.book.borrow_mut();
        if let Err(reason) = passed {
            return book.violated(Rule::ComesToRest, reason);
        }
        if world.tasks.now() >= end {
            return book.violated(Rule::ComesToRest, reason);
        }
        if !book.violations.is_empty() {
            return;
        }
    }
}

/// Runs the world of bytes of a seed. With `sabotage` something in it is broken on purpose.
#[must_use]
pub fn run_bytes(seed: u64, sabotage: Option<Sabotage>) -> Outcome {
    run_in(World::new(seed, sabotage, Reach::Devices))
}

/// [`run_bytes`] with the metadata that there is in earnest: replicas of shards on the hosts that have the drives.
#[must_use]
pub fn run_whole(seed: u64, sabotage: Option<Sabotage>) -> Outcome {
    run_in(World::new(seed, sabotage, Reach::Copies))
}

/// A brief [`run_whole`] in which one thing goes wrong: a crash at the effect boundary with this number, from 0 on. None where the run has fewer.
#[must_use]
pub fn run_crashed(seed: u64, boundary: u64, victims: Victims, sabotage: Option<Sabotage>) -> Option<Outcome> {
    let world = World::brief(seed, (boundary, victims), sabotage);
    let outcome = run_in(world.clone());
    (world.boundaries.crash_after.get().is_none() || !outcome.violations.is_empty()).then_some(outcome)
}

/// [`run_whole`] where nothing is copied: what a seed has found then it finds again.
#[must_use]
pub fn run_uncopied(seed: u64) -> Outcome {
    run_in(World::new(seed, None, Reach::Compared))
}

/// [`run_whole`] with a stripe for each file, as it is: what a seed has found then it finds again.
#[must_use]
pub fn run_unshared(seed: u64) -> Outcome {
    run_in(World::new(seed, None, Reach::Replicas))
}

/// [`run_bytes`] with devices that do what they say or say that they cannot: what a seed has found then it finds again.
#[must_use]
pub fn run_sound(seed: u64) -> Outcome {
    run_in(World::new(seed, None, Reach::Buffers))
}

/// [`run_sound`] with programs that wait for all that they write, and nobody who packs: what a seed has found then it finds again.
#[must_use]
pub fn run_unbuffered(seed: u64) -> Outcome {
    run_in(World::new(seed, None, Reach::Waiting))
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
    world.tasks.spawn(tasks::Life::WORLD, check::inspect(world.clone()));
    let crew = mishaps::Crew::begin(&world, directories.clone());
    if let Err(reason) = world.tasks.run_until(world.weather.active_ns) {
        world.book.borrow_mut().violated(Rule::ComesToRest, reason);
    }
    crew.calm(&world);
    rest(&world, || crew.is_busy().or_else(|| (world.packing.get() > 0).then(|| "files are being packed".into())));
    let (sessions, all) = (crew.sessions(&world), world.clone());
    first(
        &world,
        Box::pin(async move {
            for session in sessions {
                mishaps::end_session(&all, session).await;
            }
        }),
    );
    rest(&world, || check::unrest(&world));
    if world.book.borrow().violations.is_empty() {
        let reader = Program::new(&world, metadata::OUTSIDE, directories, Vec::new());
        reader.contact.begin(tasks::Life::WORLD);
        let looked = Rc::new(std::cell::Cell::new(false));
        let (done, all) = (looked.clone(), world.clone());
        world.tasks.spawn(tasks::Life::WORLD, async move {
            check::at_rest(&all, &reader).await;
            done.set(true);
        });
        rest(&world, || (!looked.get()).then(|| "files are still being read".into()));
    }
    let book = world.book.borrow();
    let outcome = Outcome {
        digest: world.tasks.digest(),
        operations: book.operations,
        answered: book.answered,
        believed: 0,
        events: world.tasks.count.get(),
        virtual_ms: world.tasks.now() / MS,
        longest_ms: 0,
        weather: format!("{:?}", world.weather),
        violations: book.violations.clone(),
    };
    drop(book);
    world.end();
    outcome
}
