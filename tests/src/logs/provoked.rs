//! The errors and warnings that common faults cause, for [`crate::Lab::expect_logged`].

/// Storage hosts are killed or stopped. Work is delayed, and none is lost.
pub const HOST_OUTAGE: &[&str] = &[
    "cannot erase * will retry",
    "cannot send the operation log; will retry",
    "write-back failed, will be tried again",
    "a shard refused a step of a snapshot, will retry",
    "cannot finish a restore or a clone, will retry",
    "cannot fetch the shard snapshot; the leader will retry",
    "cannot fetch the buckets and keys",
    "cannot record an event of the audit trail",
];

/// The cluster ends sessions, and their daemons open new ones.
pub const ENDED_SESSIONS: &[&str] = &["opened a new session", "session has ended;"];

/// A client is stopped or cut off. Work is delayed, and none is lost.
pub const CLIENT_PAUSE: &[&str] =
    &["released a lease before", "write-back failed, will be tried again", "cannot send the operation log; will retry"];

/// A client is stopped or cut off, and other nodes take its locks or change its files.
pub const CLIENT_OUTAGE: &[&str] = &[
    "opened a new session",
    "this client's session has ended because it was unreachable",
    "an application lost a file lock",
    "that conflict with another node's changes",
    "another node has taken a new file's name or directory",
    "lost a lease with unflushed data",
    "released a lease before",
    "write-back failed, will be tried again",
    "cannot send the operation log; will retry",
    "lost a delegation with unsent operations",
    "this client was unreachable until its lease expired",
];

/// A credential is revoked while it is in use.
pub const REVOKED_ACCESS: &[&str] = &["this client has lost its access", "credential * revoked"];

/// For the demo and the benchmark, which a warning must not end. Tests name their lines.
pub(crate) const ANYTHING: &[&str] = &["*"];
