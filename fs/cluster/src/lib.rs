//! The cluster core: membership, sessions and data placement.
//!
//! This crate owns the cluster map. [`form`] builds the first map. [`Cluster`] updates it as hosts join and leave,
//! filesystems are created and tiers are attached, and tracks client sessions. It uses no I/O, clock, randomness or
//! threads: callers pass in milliseconds of a monotonic clock, and get back a batch of writes to store.
//!
//! * [`placement`] lays out placement groups.
//! * `rebuild` reassigns the slots of lost drives, and `balance` moves slots from fuller drives to emptier ones.
//! * `urgency` orders rebuild work by urgency, and [`Throttle`] limits its rate.
//! * `events` keeps the event log, and `event_text` describes changes for it.
//! * `snapshots` keeps the catalog of filesystem snapshots, and `schedules` adds to it at intervals.
//! * `access` keeps the credentials and export rules.
//! * `upgrade` keeps the cluster's level.
//! * `replicas` places metadata replicas.
//! * [`LatencyStats`] collects a host's recent latencies. `slow` finds hosts that should not lead shards, and `health` finds
//!   drives that new stripes should avoid.
//! * `spare_capacity` checks whether one host's data could be rebuilt on the others.
//!
//! Invariants:
//!
//! * Every change of the map raises its epoch.
//! * A placement group's drives are on distinct hosts.
//! * Groups are never removed. Only `writable` and the drives of slots change, and a slot's previous drives are
//!   recorded until it is fully redundant.
//! * Ids are never reused.
//! * Only a few Raft groups change membership at once.
//! * An administrative request that is repeated with the same id takes effect once.
#![forbid(unsafe_code)]

mod access;
mod addresses;
mod answers;
mod balance;
mod cluster;
mod drives;
mod event_text;
mod events;
mod filesystems;
mod form;
mod health;
mod hosts;
mod latency;
pub mod placement;
mod rebuild;
mod records;
pub mod recovery;
mod replicas;
mod schedules;
mod sessions;
mod slow;
mod snapshots;
mod spare_capacity;
mod throttle;
mod tiers;
mod upgrade;
mod urgency;

pub use addresses::check_addresses;
pub use cluster::{Caller, Cluster, HOST_TIMEOUT_MS, Outcome};
pub use form::{check_name, form, replica_count};
pub use latency::LatencyStats;
pub use records::{Table, form_at};
pub use replicas::{metadata_is_fully_replicated, missing_hosts};
pub use sessions::SESSION_TIMEOUT_MS;
pub use snapshots::UPLOAD_JOB;
pub use spare_capacity::{RebuildShortfall, no_room};
pub use throttle::Throttle;
pub use urgency::{GroupUrgency, Work, groups_by_urgency, spare, work_by_urgency};
