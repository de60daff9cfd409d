//! The slots whose chunks the host has yet to look for, on drives that were in use before it opened them,
//! or that have returned several corrupt chunks.
//!
//! The chunks of a moving slot are spread over its old and new drives, so that slot waits for the end of its move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_types::{DriveId, PgId};
use forebay_wire::map::ClusterMap;

type Slot = (PgId, u8);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Settled,
    Leaving,
    /// The old drive still has all chunks, or the slot counts as missing anyway.
    Arriving,
}

fn role(map: &ClusterMap, drive: DriveId, (pg, index): Slot) -> Option<Role> {
    let group = map.group(pg).filter(|group| group.holders(index).any(|holder| holder == drive))?;
    Some(match group.moving(index) {
        None => Role::Settled,
        Some(slot) if slot.from.contains(&drive) => Role::Leaving,
        Some(_) => Role::Arriving,
    })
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
    slots: Mutex<BTreeMap<DriveId, Option<Vec<Slot>>>>,
    /// The corrupt chunks that reads have met since a drive's last verification began. Locked before `slots`.
    corrupt: Mutex<BTreeMap<DriveId, u32>>,
}

impl Unchecked {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<DriveId, Option<Vec<Slot>>>> {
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
        let is_needed = |drive, slot| matches!(role(map, drive, slot), Some(Role::Settled | Role::Leaving));
        let (corrupt, all) = (self.corrupt(), self.lock());
        let due = all.iter().filter(|(drive, slots)| {
            slots.as_ref().is_none_or(|slots| slots.iter().any(|slot| is_needed(**drive, *slot)))
        });
        let suspect = corrupt.iter().filter(|(_, count)| **count >= CORRUPT_READS).map(|(drive, _)| *drive);
        BTreeSet::from_iter(due.map(|(drive, _)| *drive).chain(suspect)).into_iter().collect()
    }

    pub fn searchable(&self, map: &ClusterMap, drive: DriveId) -> Vec<Slot> {
        let mut slots = settled_slots(map, drive);
        if let Some(Some(left)) = self.lock().get(&drive) {
            slots.retain(|slot| left.contains(slot));
        }
        slots
    }

    /// Records a search of the slots that were [searchable](Self::searchable) in the first map. The second is from after it:
    /// shards ignore the losses of a slot that has begun to move.
    pub fn searched(&self, maps: [&ClusterMap; 2], drive: DriveId) {
        if let Some(slots) = self.lock().get_mut(&drive) {
            let is_moving = |slot: &Slot| {
                maps.iter().any(|map| matches!(role(map, drive, *slot), Some(Role::Leaving | Role::Arriving)))
            };
            let before = slots.take().unwrap_or_else(|| all_slots(maps[0]).collect());
            *slots = Some(before.iter().copied().filter(is_moving).collect());
        }
    }
}
