//! Group membership: its stored encoding, and the next step from the current members to the desired ones.

use forebay_types::HostId;
use forebay_wire::raft::{Members, MembersChange};
use forebay_wire::stored::{self, FormatError};

/// Precedes the version byte. Release 0.1.0 stored no version, and began with the number of voters, which is 0 only
/// where there are no learners either.
const VERSIONED: u8 = 0;
const VERSION: u8 = 1;

/// Encodes the members for storage with the shard's state. Snapshots carry these bytes, so they keep the form of release
/// 0.1.0 until the members need another field.
pub fn encode_members(members: &Members) -> Vec<u8> {
    forebay_wire::encode(members)
}

/// The inverse of [`encode_members`]; also reads the versioned form.
pub fn decode_members(bytes: &[u8]) -> Result<Members, FormatError> {
    match bytes {
        [VERSIONED, 1..=u8::MAX, ..] => stored::decode(VERSION, &bytes[1..]).map(|(members, _)| members),
        released => forebay_wire::decode(released).map_err(|error| FormatError::Corrupt(error.to_string())),
    }
}

/// Returns the next single change that moves the voters towards `wanted`, or `None` if there is none to make now.
///
/// Missing hosts are first added as learners, and promoted once `caught_up`. Only then are surplus voters removed, so
/// the group never has fewer voters than it started with. An unwanted learner is removed at once. The `leader` goes
/// last and never removes itself: it must transfer leadership first.
pub fn next_change(
    now: &Members,
    wanted: &[HostId],
    leader: HostId,
    caught_up: &dyn Fn(HostId) -> bool,
) -> Option<MembersChange> {
    let is_wanted = |host: &HostId| wanted.contains(host);
    if let Some(host) = now.learners.iter().find(|host| !is_wanted(host)) {
        return Some(MembersChange::Remove(*host));
    }
    let missing = |host: &&HostId| !now.voters.contains(host) && !now.learners.contains(host);
    if let Some(host) = wanted.iter().find(missing) {
        return Some(MembersChange::AddLearner(*host));
    }
    if !now.learners.is_empty() {
        return now.learners.iter().find(|host| caught_up(**host)).map(|host| MembersChange::AddVoter(*host));
    }
    let surplus = now.voters.iter().find(|host| !is_wanted(host) && **host != leader);
    surplus.map(|host| MembersChange::Remove(*host))
}

#[cfg(test)]
#[path = "members_tests.rs"]
mod tests;
