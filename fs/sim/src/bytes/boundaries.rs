//! Crashes at effect boundaries.
//!
//! A crash at a time drawn by dice hardly ever falls between a write and its flush, or between a flush and the next step. So the places are counted at
//! which what a crash leaves behind becomes something else: a write or a flush of a drive is begun or done, a host's metadata store is written to or flushed, a
//! client's call arrives. A crash can be set for any of them by its number.

use std::cell::Cell;
use std::rc::Rc;

use super::tasks::Life;
use super::world::{MS, World};

/// How long who is to crash stands still at most: longer than it takes until it is ended.
const DYING_NS: u64 = 1_000 * MS;

/// Who crashes at a boundary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Victims {
    /// The host or the client whose effect it is.
    One,
    /// All hosts lose power.
    AllHosts,
}

/// The crash that is set.
#[derive(Default)]
pub(super) struct Boundaries {
    /// How many boundaries are passed before it.
    pub crash_after: Cell<Option<(u64, Victims)>>,
    /// A client that has come to its end, for whoever hires the next.
    pub dead_client: Cell<Option<u32>>,
}

impl World {
    /// The task that goes on now, which is of a host or of the client with this number, is at a boundary.
    pub fn at_boundary(self: &Rc<Self>, client: Option<u32>) {
        let (set, life) = (&self.boundaries.crash_after, self.tasks.current());
        let Some((left, victims)) = set.get().filter(|_| life != Life::WORLD && !self.calm.get()) else { return };
        set.set(left.checked_sub(1).map(|left| (left, victims)));
        if left > 0 {
            return;
        }
        // Cores are in use: nothing can be ended from here, only kept from going on.
        let stop = |life| self.tasks.pause(life, self.tasks.now() + DYING_NS);
        if victims == Victims::One && client.is_some() {
            stop(life);
            self.boundaries.dead_client.set(client);
        }
        let hosts = self.hosts().into_iter().filter_map(|id| self.host(id));
        for host in hosts.filter(|host| victims == Victims::AllHosts || host.life == life) {
            stop(host.life);
            let world = self.clone();
            self.tasks.spawn(Life::WORLD, async move { world.crash_for_a_while(host.id) });
        }
    }
}
