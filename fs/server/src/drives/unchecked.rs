//! The slots whose chunks the host has yet to look for, on drives that were in use before it opened them,
//! or that have returned several corrupt chunks.
//!
//! The chunks of a moving slot are spread over its old and new drives, so its search looks on all of them. The new
//! drive may have lost what was copied to it, so the slot is searched again when its move has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_types::{DriveId, Epoch, PgId};
use forebay_wire::map::ClusterMap;

type Slot = (PgId, u8);

/// The unchecked slots of a drive, each with the move during which it was searched.
type Slots = BTreeMap<Slot, Option<Role>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Settled,
    /// It has been moving to or from the drive since this epoch.
    Moving(Epoch),
    /// It is moving, and another of its drives is down or gone, so it counts as missing anyway.
    Missing,
}

fn role(map: &ClusterMap, drive: DriveId, (pg, index): Slot) -> Option<Role> {
    let group = map.group(pg).filter(|group| group.holders(index).any(|holder| holder == drive))?;
    let others_are_up = group.holders(index).all(|holder| holder == drive || map.drive_is_up(holder));
    Some(match group.moving(index) {
        None => Role::Settled,
        Some(slot) if others_are_up && !slot.from.is_empty() => Role::Moving(slot.since),
        Some(_) => Role::Missing,
    })
}

/// Whether the cluster relies on a slot that has not been searched in its present role.
fn is_due(map: &ClusterMap, drive: DriveId, (slot, searched): (&Slot, &Option<Role>)) -> bool {
    role(map, drive, *slot).is_some_and(|role| role != Role::Missing && Some(role) != *searched)
}

fn unsearched(map: &ClusterMap) -> Slots {
    all_slots(map).map(|slot| (slot, None)).collect()
}

fn all_slots(map: &ClusterMap) -> impl Iterator<Item = Slot> {
    map.groups.iter().flat_map(|group| (0..group.drives.len() as u8).map(|index| (group.id, index)))
}

/// The slots of which a drive must have every chunk.
pub(crate) fn settled_slots(map: &ClusterMap, drive: DriveId) -> Vec<Slot> {
    all_slots(map).filter(|slot| role(map, drive, *slot) == Some(Role::Settled)).collect()
}

/// One corrupt chunk is ordinary decay. This many suggest more, as on a volume that was rolled back while in use.
const CORRUPT_READS: u32 = 2;

#[derive(Default)]
pub(crate) struct Unchecked {
    /// `None` stands for all slots of a drive, until its first search.
    slots: Mutex<BTreeMap<DriveId, Option<Slots>>>,
    /// The corrupt chunks that reads have met since a drive's last verification began. Locked before `slots`.
    corrupt: Mutex<BTreeMap<DriveId, u32>>,
}

impl Unchecked {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<DriveId, Option<Slots>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn corrupt(&self) -> MutexGuard<'_, BTreeMap<DriveId, u32>> {
        self.corrupt.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note_corrupt(&self, drive: DriveId) {
        *self.corrupt().entry(drive).or_default() += 1;
    }

    /// Whether the search that begins now must read the chunks. If it does not finish, call [`Self::verify_again`].
    pub fn begin_verification(&self, drive: DriveId) -> bool {
        let mut corrupt = self.corrupt();
        let is_due = corrupt.get(&drive).is_some_and(|count| *count >= CORRUPT_READS);
        if is_due {
            corrupt.remove(&drive);
            self.add(drive);
        }
        is_due
    }

    pub fn verify_again(&self, drive: DriveId) {
        self.corrupt().insert(drive, CORRUPT_READS);
    }

    pub fn add(&self, drive: DriveId) {
        self.lock().insert(drive, None);
    }

    pub fn remove(&self, drive: DriveId) {
        self.lock().remove(&drive);
    }

    /// The drives with unchecked slots that the cluster relies on.
    pub fn drives(&self, map: &ClusterMap) -> Vec<DriveId> {
        let (corrupt, all) = (self.corrupt(), self.lock());
        let due = all.iter().filter(|(drive, slots)| {
            slots.as_ref().is_none_or(|slots| slots.iter().any(|slot| is_due(map, **drive, slot)))
        });
        let suspect = corrupt.iter().filter(|(_, count)| **count >= CORRUPT_READS).map(|(drive, _)| *drive);
        BTreeSet::from_iter(due.map(|(drive, _)| *drive).chain(suspect)).into_iter().collect()
    }

    pub fn searchable(&self, map: &ClusterMap, drive: DriveId) -> Vec<Slot> {
        let slots = self.lock().get(&drive).cloned().flatten().unwrap_or_else(|| unsearched(map));
        slots.iter().filter(|slot| is_due(map, drive, *slot)).map(|(slot, _)| *slot).collect()
    }

    /// Records a search of the slots that were [searchable](Self::searchable) in the first map. The second is from after it:
    /// shards ignore the losses that are reported for a slot's earlier drive.
    pub fn searched(&self, maps: [&ClusterMap; 2], drive: DriveId) {
        let mut all = self.lock();
        let Some(slots) = all.get_mut(&drive) else { return };
        slots.get_or_insert_with(|| unsearched(maps[0])).retain(|slot, searched| {
            match maps.map(|map| role(map, drive, *slot)) {
                [Some(Role::Moving(since)), Some(Role::Moving(still))] if since == still => {
                    *searched = Some(Role::Moving(since));
                    true
                }
                // All chunks that a slot brings later are new.
                [None, _] | [_, None] | [Some(Role::Settled), Some(Role::Settled)] => false,
                _ => true,
            }
        });
    }
}
