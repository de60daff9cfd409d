//! Starts the data-path simulation's clients and injects its faults.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use forebay_types::{DriveId, HostId, InodeId, SessionId};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::meta::MutateOp;

use super::boundaries::Victims;
use super::drive::IO_DEADLINE_NS;
use super::programs::Program;
use super::tasks::TaskGroup;
use super::world::{MS, World};
use crate::net::Node;

/// Interval at which each kind of fault is drawn.
const CHECK_INTERVAL_NS: u64 = 100 * MS;
/// A crash is scheduled within this many effect boundaries, which is more than one stripe and its commit have.
const BOUNDARIES_AHEAD: u64 = 100;

struct Worker {
    life: TaskGroup,
    program: Rc<Program>,
    done: Rc<Cell<bool>>,
}

/// The running programs, and the sessions of crashed ones.
pub(super) struct Crew {
    workers: Rc<RefCell<Vec<Worker>>>,
    dead: Rc<RefCell<Vec<SessionId>>>,
    errands: AdminTasks,
}

/// Unfinished administrative tasks, each with its last refusal.
type AdminTasks = Rc<RefCell<BTreeMap<String, String>>>;

/// Repeats an administrative request until it succeeds.
async fn insist(world: &Rc<World>, errands: &AdminTasks, what: &str, ask: impl Fn() -> Option<AdminRequest>) {
    while let Some(request) = ask() {
        match world.administer(request).await {
            Ok(_) => break,
            Err(reason) => drop(errands.borrow_mut().insert(what.into(), reason)),
        }
        world.tasks.sleep(1_000 * MS).await;
    }
    errands.borrow_mut().remove(what);
}

impl Crew {
    /// Starts the clients and the fault injectors.
    pub fn begin(world: &Rc<World>, directories: Vec<InodeId>) -> Self {
        let crew = Self { workers: Rc::default(), dead: Rc::default(), errands: Rc::default() };
        world.boundaries.crash_after.set(world.profile.crash_after);
        for number in 0..world.profile.clients {
            crew.workers.borrow_mut().push(hire(world, number, &directories, Vec::new()));
        }
        world.tasks.spawn(TaskGroup::WORLD, hosts(world.clone()));
        world.tasks.spawn(TaskGroup::WORLD, drives(world.clone(), crew.errands.clone()));
        world.tasks.spawn(TaskGroup::WORLD, drains(world.clone(), crew.errands.clone()));
        if world.profile.stuck_mean > 0 {
            world.tasks.spawn(TaskGroup::WORLD, stalls(world.clone()));
        }
        let (workers, dead, world_of) = (crew.workers.clone(), crew.dead.clone(), world.clone());
        world.tasks.spawn(TaskGroup::WORLD, async move {
            let world = world_of;
            while !world.calm.get() {
                world.tasks.sleep(CHECK_INTERVAL_NS).await;
                let any = || world.rng.borrow_mut().below(u64::from(world.profile.clients)) as u32;
                let drawn = world.happens(world.profile.client_mean, CHECK_INTERVAL_NS).then(any);
                if let Some(number) = world.boundaries.dead_client.take().or(drawn) {
                    let (life, program) = {
                        let worker = &workers.borrow()[number as usize];
                        (worker.life, worker.program.clone())
                    };
                    world.tasks.end(life);
                    if world.profile.buffers || world.profile.replicates {
                        // Its requests in flight must not land after its successor's.
                        end_session(&world, program.session).await;
                    }
                    dead.borrow_mut().push(program.session);
                    // The successor takes over its files, to keep the number of files bounded.
                    let next = hire(&world, number, &directories, program.files());
                    workers.borrow_mut()[number as usize] = next;
                }
                // End some dead sessions while the workload runs.
                let ended = if world.rng.borrow_mut().chance(20) { dead.borrow_mut().pop() } else { None };
                if let Some(session) = ended {
                    end_session(&world, session).await;
                }
            }
        });
        crew
    }

    /// Stops injecting faults, and restores all hosts and links.
    pub fn calm(&self, world: &Rc<World>) {
        world.calm.set(true);
        world.reach_all();
        world.tasks.unpause();
        world.expose_unsound();
        world.hosts().into_iter().for_each(|host| world.start(host));
    }

    /// Describes unfinished work, if any.
    pub fn is_busy(&self) -> Option<String> {
        let txn_driver = self.errands.borrow().first_key_value().map(|(what, reason)| format!("{what}: {reason}"));
        let works = self.workers.borrow().iter().any(|worker| !worker.done.get());
        txn_driver.or_else(|| works.then(|| "applications are still waiting".into()))
    }

    /// Returns every session that the run has created.
    pub fn sessions(&self, world: &World) -> Vec<SessionId> {
        let mut all = self.dead.borrow().clone();
        all.extend(self.workers.borrow().iter().map(|worker| worker.program.session));
        all.extend(world.packers.borrow().iter());
        all
    }
}

fn hire(world: &Rc<World>, number: u32, directories: &[InodeId], files: Vec<(InodeId, Bytes)>) -> Worker {
    let program = Program::new(world, Node::Client(number), directories.to_vec(), files);
    let (life, done) = (world.tasks.new_task_group(), Rc::new(Cell::new(false)));
    let (told, runs) = (done.clone(), program.clone());
    program.contact.begin(life);
    world.tasks.spawn(life, async move {
        runs.run().await;
        told.set(true);
    });
    if world.profile.buffers {
        world.tasks.spawn(life, program.clone().write_back_old());
    }
    Worker { life, program, done }
}

/// Ends a session, so that none of its requests is applied afterwards.
pub(super) async fn end_session(world: &Rc<World>, session: SessionId) {
    world.note_ended(session);
    for shard in world.shard_ids() {
        world.carry_out(shard, MutateOp::EndSession { session }).await;
    }
}

fn any_host(world: &World) -> HostId {
    let hosts = world.hosts();
    *world.rng.borrow_mut().pick(&hosts)
}

/// Crashes, pauses and partitions hosts, and adds new ones.
async fn hosts(world: Rc<World>) {
    let mut joins = world.profile.joins;
    while !world.calm.get() {
        world.tasks.sleep(CHECK_INTERVAL_NS).await;
        let profile = &world.profile;
        if world.happens(profile.crash_mean, CHECK_INTERVAL_NS) {
            world.crash_for_a_while(any_host(&world));
        }
        if world.happens(profile.boundary_mean, CHECK_INTERVAL_NS) {
            let mut rng = world.rng.borrow_mut();
            let victims = if rng.chance(150) { Victims::AllHosts } else { Victims::One };
            world.boundaries.crash_after.set(Some((rng.below(BOUNDARIES_AHEAD), victims)));
        }
        if world.happens(profile.pause_mean, CHECK_INTERVAL_NS)
            && let Some(host) = world.host(any_host(&world))
        {
            let until = world.tasks.now() + world.rng.borrow_mut().below(profile.pause_ns);
            world.tasks.pause(host.life, until);
        }
        if world.happens(profile.maroon_mean, CHECK_INTERVAL_NS) {
            world.isolate(Node::Host(any_host(&world)));
            let world = world.clone();
            world.clone().tasks.spawn(TaskGroup::WORLD, async move {
                world.tasks.sleep(world.profile.maroon_ns).await;
                world.reach_all();
            });
        }
        if joins > 0 && world.happens(profile.active_ns / 3, CHECK_INTERVAL_NS) && world.join().await.is_some() {
            joins -= 1;
        }
    }
}

/// Corrupts blocks and breaks drives, but only while the durability guarantee still holds.
async fn drives(world: Rc<World>, errands: AdminTasks) {
    while !world.calm.get() {
        world.tasks.sleep(CHECK_INTERVAL_NS).await;
        let (rots, breaks) = (
            world.happens(world.profile.rot_mean, CHECK_INTERVAL_NS),
            world.happens(world.profile.break_mean, CHECK_INTERVAL_NS),
        );
        if !rots && !breaks {
            continue;
        }
        let map = world.true_map();
        let entry = world.rng.borrow_mut().pick(&map.drives).clone();
        let drive = world.host(entry.host).and_then(|host| host.drive(entry.id));
        let Some(drive) = drive.filter(|_| world.oracle.borrow().can_lose(&map, entry.id)) else { continue };
        let held = world.oracle.borrow().held_by(entry.id);
        if breaks {
            drive.device.borrow_mut().broken = true;
            held.into_iter().for_each(|key| world.oracle.borrow_mut().loses(entry.id, key));
            errands.borrow_mut().insert(format!("replace {}", entry.id), String::new());
            world.tasks.spawn(TaskGroup::WORLD, replace(world.clone(), entry.host, entry.id, errands.clone()));
        } else if !held.is_empty() {
            // Corrupt one block, or many to simulate a failed region.
            let count = if world.rng.borrow_mut().chance(300) { world.rng.borrow_mut().between(2, 20) } else { 1 };
            for _ in 0..count {
                let mut rng = world.rng.borrow_mut();
                let key = *rng.pick(&held);
                if let Some((segment, offset, blocks)) = drive.locate(key) {
                    let at = offset + rng.below(u64::from(blocks) + 1) as u32 * forebay_drive::BLOCK as u32;
                    let refuses = world.profile.refuses && rng.chance(500);
                    let mut device = drive.device.borrow_mut();
                    if refuses {
                        device.refuse(segment, at)
                    } else {
                        device.rot(segment, at, &mut rng)
                    }
                    world.oracle.borrow_mut().loses(entry.id, key);
                }
            }
        }
    }
}

/// Hangs drives, either temporarily or until their host restarts.
async fn stalls(world: Rc<World>) {
    while !world.calm.get() {
        world.tasks.sleep(CHECK_INTERVAL_NS).await;
        if !world.happens(world.profile.stuck_mean, CHECK_INTERVAL_NS) {
            continue;
        }
        let entry = world.rng.borrow_mut().pick(&world.true_map().drives).clone();
        // Restarting a host also resets its devices.
        let device = world.host(entry.host).and_then(|_| world.device(entry.host, entry.uuid));
        let Some(device) = device else { continue };
        let noticed = {
            let mut rng = world.rng.borrow_mut();
            let for_ns = if rng.chance(500) { rng.below(world.profile.stuck_ns) } else { u64::MAX / 2 };
            device.borrow_mut().stuck_until = world.tasks.now() + for_ns;
            rng.between(IO_DEADLINE_NS / 2, 2 * IO_DEADLINE_NS)
        };
        let world = world.clone();
        world.clone().tasks.spawn(TaskGroup::WORLD, async move {
            world.tasks.sleep(noticed).await;
            let is_stuck = device.borrow().stuck_until > world.tasks.now();
            let has_closed = world.host(entry.host).is_some_and(|host| host.has_closed_drives());
            if !world.calm.get() && (is_stuck || has_closed) {
                world.crash(entry.host);
                world.start(entry.host);
            }
        });
    }
}

/// Replaces a broken drive as an administrator would.
async fn replace(world: Rc<World>, host: HostId, broken: DriveId, errands: AdminTasks) {
    let after = world.rng.borrow_mut().between(1_000 * MS, 30_000 * MS);
    world.tasks.sleep(after).await;
    let new = world.new_device(host);
    let what = format!("replace {broken}");
    let add = || {
        let host = world.true_map().host(host)?.name.clone();
        Some(AdminRequest::AddDrives { host, drives: vec![new] })
    };
    insist(&world, &errands, &what, add).await;
    // Removal is refused while the drive is needed, and another task may cancel the drain meanwhile.
    let remove = || {
        let is_drained = world.true_map().drive(broken)?.draining;
        Some(match is_drained {
            false => AdminRequest::DrainDrive { drive: broken, drain: true },
            true => AdminRequest::RemoveDrive { drive: broken, force: true },
        })
    };
    while remove().is_some() {
        errands.borrow_mut().insert(what.clone(), String::new());
        insist(&world, &errands, &what, remove).await;
    }
}

/// Drains hosts and drives, and cancels the drains.
async fn drains(world: Rc<World>, errands: AdminTasks) {
    while !world.calm.get() {
        world.tasks.sleep(CHECK_INTERVAL_NS).await;
        if !world.happens(world.profile.drain_mean, CHECK_INTERVAL_NS) {
            continue;
        }
        let map = world.true_map();
        let (drive, host) = {
            let mut rng = world.rng.borrow_mut();
            (rng.pick(&map.drives).id, rng.pick(&map.hosts).name.clone())
        };
        let of_host = world.rng.borrow_mut().chance(500);
        let request = |drain| match of_host {
            true => world.true_map().host_named(&host).map(|_| AdminRequest::DrainHost { name: host.clone(), drain }),
            false => world.true_map().drive(drive).map(|_| AdminRequest::DrainDrive { drive, drain }),
        };
        let Some(drain) = request(true) else { continue };
        if world.administer(drain).await.is_err() {
            continue;
        }
        let what = if of_host { format!("take {host} back") } else { format!("take {drive} back") };
        errands.borrow_mut().insert(what.clone(), String::new());
        world.tasks.sleep(world.profile.drain_ns).await;
        insist(&world, &errands, &what, || request(false)).await;
    }
}
