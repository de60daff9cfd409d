//! What the programs of a script have done and seen, and the rules for it.
//!
//! * A read returns the value of a write that no other had replaced when the read began. A write counts from its
//!   return, or from when another node has read it.
//! * An exclusive lease excludes all other nodes' leases, and no byte is in two range leases.
//! * No two programs hold locks that conflict, unless one's node was cut off. That node must then learn of its loss.
//!
//! Each name, attribute and word of data is checked by itself. Work that was unsent while its node was cut off may stay
//! unseen. A change of a name or a time may then also arrive late, but nothing else replaces what others have written.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use forebay_client::Filesystem;
use forebay_simulated_os::{self as os, Machine};
use forebay_types::{ByteRange, InodeId};

use crate::site::{self, is_host};

/// The value of a missing name, and the first value of every register.
pub const NOTHING: u64 = 0;
/// The value of a name whose inode is not known.
pub const SOMETHING: u64 = u64::MAX;
pub const NEVER: Duration = Duration::MAX;
/// Leases outlast this much of any fault.
const HARMLESS: Duration = Duration::from_secs(5);
/// How long after a fault a node may still be without its leases.
const RECOVERY: Duration = Duration::from_secs(10);

pub fn history() -> MutexGuard<'static, History> {
    static HISTORY: LazyLock<Mutex<History>> = LazyLock::new(Mutex::default);
    os::lock(&HISTORY)
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Register {
    Name(InodeId, String),
    Mode(InodeId),
    Owner(InodeId),
    AccessTime(InodeId),
    Xattr(InodeId),
    /// Eight bytes of a file, by their offset.
    Word(InodeId, u64),
}

/// One call of a client.
#[derive(Clone, PartialEq, Debug)]
pub struct Call {
    pub node: Machine,
    pub step: String,
    pub began: Duration,
    pub ended: Duration,
}

#[derive(Debug)]
pub struct Write {
    pub call: Call,
    pub value: u64,
    /// False if the call has failed, but may have had its effect.
    pub is_certain: bool,
    /// Zero if the shard had it when the call returned.
    pub unsent_until: Duration,
}

pub struct Lock {
    pub call: Call,
    pub ino: InodeId,
    pub is_exclusive: bool,
    /// When another program was seen to have it.
    pub taken_at: Option<Duration>,
}

#[derive(Default)]
pub struct History {
    pub nodes: BTreeMap<Machine, Filesystem>,
    /// The machine, the start and the end of each fault.
    pub faults: Vec<(Machine, Duration, Duration)>,
    pub writes: BTreeMap<Register, Vec<Write>>,
    pub reads: Vec<(Call, Register, u64)>,
    pub listings: Vec<(Call, InodeId, BTreeMap<String, u64>)>,
    /// By their handles.
    pub locks: BTreeMap<u64, Lock>,
}

impl History {
    /// Whether a node may have been without its leases in this time: by a fault of its own, or by those of two hosts.
    pub fn was_cut_off(&self, node: Machine, from: Duration, to: Duration) -> bool {
        let near = self.faults.iter().filter(|(_, began, ended)| *began + HARMLESS < to && from < *ended + RECOVERY);
        let struck = Vec::from_iter(near.map(|(machine, ..)| *machine).filter(|it| *it == node || is_host(*it)));
        struck.contains(&node) || struck.iter().any(|host| *host != struck[0])
    }

    /// Records a sync that has succeeded.
    pub fn synced(&mut self, sync: &Call) {
        let own = self.writes.values_mut().flatten().filter(|it| it.call.node == sync.node);
        own.filter(|it| it.call.ended < sync.began).for_each(|it| it.unsent_until = it.unsent_until.min(sync.ended));
    }

    /// Records a lock that was granted.
    pub fn locked(&mut self, handle: u64, mut lock: Lock) {
        let now = os::now();
        let is_doubtful = |lock: &Lock| self.was_cut_off(lock.call.node, lock.call.began, now);
        let mut taken = Vec::new();
        for (held_by, held) in &self.locks {
            if held.ino == lock.ino && (held.is_exclusive || lock.is_exclusive) && held.taken_at.is_none() {
                match (is_doubtful(held), is_doubtful(&lock)) {
                    (false, false) => panic!("locks conflict: {:?} and {:?}", held.call, lock.call),
                    (true, false) => taken.push(*held_by),
                    // The reply has waited for its node.
                    (false, true) => lock.taken_at = Some(now),
                    (true, true) => {}
                }
            }
        }
        self.locks.iter_mut().filter(|(it, _)| taken.contains(it)).for_each(|(_, held)| held.taken_at = Some(now));
        self.locks.insert(handle, lock);
    }

    /// Checks all reads and listings so far. No call may be running.
    pub fn check(&self) {
        for (call, register, value) in &self.reads {
            self.check_read(call, register, *value);
        }
        for (call, dir, entries) in &self.listings {
            for (register, writes) in self.writes.range(Register::Name(*dir, String::new())..) {
                let Register::Name(parent, name) = register else { break };
                if parent != dir {
                    break;
                }
                // A listing may miss an entry that is replaced meanwhile.
                let meets = |write: &Write| write.call.began <= call.ended && call.began <= write.call.ended;
                if entries.contains_key(name) || !writes.iter().any(meets) {
                    self.check_read(call, register, entries.get(name).copied().unwrap_or(NOTHING));
                }
            }
        }
    }

    fn check_read(&self, read: &Call, register: &Register, found: u64) {
        let all = self.writes.get(register).into_iter().flatten();
        let writes = Vec::from_iter(all.filter(|it| it.call.began <= read.ended && it.call != *read));
        let is_doubtful =
            |write: &Write| self.was_cut_off(write.call.node, write.call.began, write.unsent_until.min(read.ended));
        let was_seen = |write: &Write| {
            let saw = |(other, at, value): &(Call, Register, u64)| {
                *value == write.value && other.node != read.node && other.ended < read.began && at == register
            };
            let is_unique = writes.iter().filter(|it| it.value == write.value).count() == 1;
            // Its own node may use its cache until the reply arrives.
            let counts = is_unique && write.call.node != read.node && ![NOTHING, SOMETHING].contains(&write.value);
            counts && self.reads.iter().any(saw)
        };
        let is_done = |write: &Write| write.is_certain && (write.call.ended < read.began || was_seen(write));
        let last = writes.iter().filter(|it| is_done(it) && !is_doubtful(it)).max_by_key(|it| it.call.began);
        let is_replaced = |write: &Write| {
            let may_be_late =
                matches!(register, Register::Name(..) | Register::AccessTime(_)) || write.call.node == read.node;
            last.is_some_and(|last| write.call.ended < last.call.began) && !(may_be_late && is_doubtful(write))
        };
        let fits = |value: u64| value == found || (value.max(found) == SOMETHING && value.min(found) != NOTHING);
        assert!(
            (last.is_none() && found == NOTHING) || writes.iter().any(|it| fits(it.value) && !is_replaced(it)),
            "a read is wrong: {read:?} found {found} in {register:?}, after {:#?}",
            &writes[writes.len().saturating_sub(4)..]
        );
    }
}

/// Compares the nodes' leases on an inode and one of its words at this instant, each by its own node's clock.
pub fn check_leases(ino: InodeId, offset: u64) {
    let (nodes, word) = (history().nodes.clone(), ByteRange::new(offset, 8));
    let mut holders = Vec::new();
    for (node, fs) in nodes {
        let (writes, caches) =
            node.with_clock(|| (fs.writes_behind(ino) || fs.holds_range(ino, word), fs.has_lease(ino)));
        holders.extend((writes || caches).then(|| (site::name(node), if writes { "writes" } else { "caches" })));
    }
    let is_shared = holders.iter().all(|(_, how)| *how == "caches");
    assert!(holders.len() < 2 || is_shared, "leases conflict on {ino} at byte {offset}: {holders:?}");
}
