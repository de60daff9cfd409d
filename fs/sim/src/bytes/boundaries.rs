//! Crashes at effect boundaries.
//!
//! A crash at a random time rarely falls between a write and its flush, or just after the flush. This module therefore
//! counts the points at which a crash's outcome changes: a drive write or flush starts or ends, a metadata store is
//! written or flushed, or a client's call arrives. A crash can be scheduled at any of them by number.

use std::cell::Cell;
use std::rc::Rc;

use super::tasks::TaskGroup;
use super::world::{MS, World};

/// How long a victim is paused; longer than it takes to kill it.
const DYING_NS: u64 = 1_000 * MS;

/// The processes that crash at a boundary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Victims {
    /// The host or client that caused the effect.
    One,
    /// All hosts lose power.
    AllHosts,
}

/// The scheduled crash.
#[derive(Default)]
pub(super) struct Boundaries {
    /// The number of boundaries left before the crash.
    pub crash_after: Cell<Option<(u64, Victims)>>,
    /// A crashed client that must be replaced.
    pub dead_client: Cell<Option<u32>>,
}

impl World {
    /// Counts a boundary reached by the current task, which belongs to a host or to the given client.
    pub fn at_boundary(self: &Rc<Self>, client: Option<u32>) {
        let (set, life) = (&self.boundaries.crash_after, self.tasks.current());
        let Some((left, victims)) = set.get().filter(|_| life != TaskGroup::WORLD && !self.calm.get()) else { return };
        set.set(left.checked_sub(1).map(|left| (left, victims)));
        if left > 0 {
            return;
        }
        // The cores are borrowed here, so tasks can only be paused, not killed.
        let stop = |life| self.tasks.pause(life, self.tasks.now() + DYING_NS);
        if victims == Victims::One && client.is_some() {
            stop(life);
            self.boundaries.dead_client.set(client);
        }
        let hosts = self.hosts().into_iter().filter_map(|id| self.host(id));
        for host in hosts.filter(|host| victims == Victims::AllHosts || host.life == life) {
            stop(host.life);
            let world = self.clone();
            self.tasks.spawn(TaskGroup::WORLD, async move { world.crash_for_a_while(host.id) });
        }
    }
}
