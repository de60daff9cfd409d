//! Orders rebuild work. Stripes that have lost the most redundancy go first, whether they lost a drive or were written
//! while one was down.

use forebay_types::HostId;
use forebay_wire::map::{ClusterMap, PlacementGroup};

/// A placement group with moving slots, and its remaining redundancy.
#[derive(Clone, Copy, Debug)]
pub struct GroupUrgency<'a> {
    pub group: &'a PlacementGroup,
    /// How many more of its available drives can fail before stripes are lost. Negative if some stripes are currently
    /// unreadable.
    pub spare: i32,
}

/// A unit of rebuild work for a shard leader.
#[derive(Clone, Copy, Debug)]
pub enum Work<'a> {
    /// Repair degraded stripes that can lose at most `spare` more chunks. They lack chunks because a drive was down
    /// when they were written, or corrupted them.
    Lacking {
        /// See [`spare`].
        spare: i32,
    },
    /// Rebuild the chunks that a group's moving slots still lack.
    Group(GroupUrgency<'a>),
}

/// Returns all possible rebuild work, most urgent first. Each host orders equally urgent groups differently, so that the
/// hosts do not all write to one drive.
pub fn work_by_urgency(map: &ClusterMap, host: HostId) -> Vec<Work<'_>> {
    let parity = map.groups.iter().map(|group| group.geometry.parity).max().unwrap_or(0);
    let mut groups = groups_by_urgency(map);
    let place = map.hosts.iter().position(|entry| entry.id == host).unwrap_or(0);
    for equals in groups.chunk_by_mut(|one, next| one.spare == next.spare) {
        equals.rotate_left(equals.len() * place / map.hosts.len().max(1));
    }
    let mut groups = groups.into_iter().peekable();
    let mut work = Vec::new();
    for spare in 0..=i32::from(parity) {
        work.push(Work::Lacking { spare });
        while let Some(urgency) = groups.next_if(|urgency| urgency.spare <= spare) {
            work.push(Work::Group(urgency));
        }
    }
    work
}

/// Returns the placement groups with moving slots, least redundant first.
pub fn groups_by_urgency(map: &ClusterMap) -> Vec<GroupUrgency<'_>> {
    let urgency = |group| GroupUrgency { group, spare: spare(map, group, 0) };
    let mut needs: Vec<GroupUrgency<'_>> =
        map.groups.iter().filter(|group| !group.moves.is_empty()).map(urgency).collect();
    needs.sort_by_key(|urgency| (urgency.spare, urgency.group.id));
    needs
}

/// Returns how many more chunks a stripe of `group` can lose, given the drives that are up. `missing` is a bitmask of
/// the chunks that the stripe lacks. Negative if the stripe is currently unreadable.
pub fn spare(map: &ClusterMap, group: &PlacementGroup, missing: u64) -> i32 {
    let there = |index: u8| match group.moving(index) {
        // A previous holder that is being drained still has the chunks.
        Some(_) => group.holders(index).skip(1).any(|drive| map.drive_is_up(drive)),
        None => map.drive_is_up(group.drives[usize::from(index)]),
    };
    let lacks = |index: u8| missing.checked_shr(index.into()).is_some_and(|bits| bits & 1 == 1);
    let count = (0..group.drives.len() as u8).filter(|index| !lacks(*index) && there(*index)).count();
    count as i32 - i32::from(group.geometry.data)
}

#[cfg(test)]
#[path = "urgency_tests.rs"]
mod tests;
