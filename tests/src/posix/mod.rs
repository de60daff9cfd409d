//! POSIX conformance tests: short scripts, one per rule, that processes of several users run on a mounted filesystem.
//!
//! [`cases`] holds the scripts and [`script`] parses them. An [`actor`] is a process that runs one step at a time as
//! one user, and the [`crew`] is the set of actors on all mounts. [`run`] runs the cases and reports failures. With
//! several mounts, the steps of a case alternate between them, so each case also tests cache coherence between nodes.
//!
//! The same cases run on a local filesystem, to validate the cases themselves.

pub mod actor;
mod calls;
pub mod cases;
pub mod crew;
pub mod preload;
pub mod run;
pub mod script;

/// A user of the cases: name, user id, group id, supplementary groups.
pub struct TestUser {
    /// Its name in scripts.
    pub name: &'static str,
    /// The user ID, which is also the primary group ID.
    pub id: u32,
    /// Supplementary groups.
    pub groups: &'static [u32],
}

/// A group that contains only alice.
const STAFF: u32 = 65_511;
/// A group that contains alice and bob.
const BOTH: u32 = 65_512;

/// The users of the cases.
pub const CREW: [TestUser; 3] = [
    TestUser { name: "root", id: 0, groups: &[] },
    TestUser { name: "alice", id: 65_501, groups: &[STAFF, BOTH] },
    TestUser { name: "bob", id: 65_502, groups: &[BOTH] },
];

/// Names for ids in scripts.
const IDS: [(&str, u32); 5] = [("root", 0), ("alice", 65_501), ("bob", 65_502), ("staff", STAFF), ("both", BOTH)];

/// Resolves a user or group name, or parses a numeric ID.
pub fn id_of(name: &str) -> Option<u32> {
    let named = IDS.iter().find(|(known, _)| *known == name).map(|(_, id)| *id);
    named.or_else(|| name.parse().ok())
}

/// The name of an ID, or its number if it has no name.
pub fn name_of(id: u32) -> String {
    let named = IDS.iter().find(|(_, known)| *known == id).map(|(name, _)| (*name).to_owned());
    named.unwrap_or_else(|| id.to_string())
}
