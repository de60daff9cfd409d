//! Lets the voter that remains of two go on after a crash.
//!
//! The commit index is not flushed. So that voter can forget that the other's removal was committed, and wait for the
//! vote of a replica that has been erased. But it has proposed that entry itself, since no leader removes itself, and
//! every later leader has needed its vote. No leader can lack the entry, so it counts as committed.

use forebay_env::Kv;
use forebay_types::HostId;
use forebay_wire::raft::{Members, MembersChange};
use raft::eraftpb::EntryType;
use raft::{GetEntriesContext, RawNode};

use crate::codec;
use crate::log::Log;

/// Commits the next change of the applied `members`, if it leaves only `me`.
pub(super) fn commit_removal<K: Kv>(raw: &mut RawNode<Log<K>>, me: HostId, members: &Members) -> raft::Result<()> {
    let other = match members.voters[..] {
        [one, other] | [other, one] if one == me => other,
        _ => return Ok(()),
    };
    let log = &mut raw.raft.raft_log;
    let unapplied = log.entries(log.applied + 1, None, GetEntriesContext::empty(false))?;
    let next = unapplied.iter().find(|entry| entry.get_entry_type() != EntryType::EntryNormal);
    if let Some(entry) = next.filter(|entry| codec::change_of(entry) == MembersChange::Remove(other)) {
        log.commit_to(entry.index);
    }
    Ok(())
}
