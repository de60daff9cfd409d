//! The cluster core: membership, sessions and data placement.
//!
//! This crate owns the cluster map. [`form`] builds the first map. [`Cluster`] updates it as hosts join and leave,
//! filesystems are created and tiers are attached, and tracks client sessions. It uses no I/O, clock, randomness or
//! threads: callers pass in milliseconds of a monotonic clock, and get back a batch of writes to store.
//!
//! * [`placement`] lays out placement groups, and `racks` limits what one rack holds.
//! * `space` computes what those groups can hold, and `grants` promises it to sessions.
//! * `hosts` adds and removes hosts, and places metadata replicas. From their [`LatencyStats`], it finds those that should
//!   not lead shards.
//! * `drives` adds and removes drives, judges their health, balances their fill, and checks the spare capacity.
//! * `rebuild` reassigns the slots of lost drives and orders the work, whose rate a [`Throttle`] limits.
//! * `events` keeps the event log.
//! * `snapshots` keeps the catalog of filesystem snapshots, and their schedules.
//! * `access` keeps the credentials and export rules.
//! * `upgrade` keeps the cluster's level.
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
mod answers;
mod cluster;
mod drives;
mod events;
mod extensions;
mod filesystems;
mod form;
mod grants;
mod hosts;
pub mod placement;
mod racks;
mod rebuild;
mod records;
pub mod recovery;
mod sessions;
mod settings;
mod snapshots;
mod space;
mod tiers;
mod upgrade;
#[cfg(test)]
mod world;

pub use access::{DOWNLOAD_TIER, LOST_KEY, SUSPENDED, SUSPENDED_CREDENTIALS, SUSPENDED_S3_KEYS};
pub use cluster::{Caller, Cluster, HOST_TIMEOUT_MS, Outcome};
pub use drives::REPORT_PENDING;
pub use drives::spare_capacity::{RebuildShortfall, check_drain, no_room};
pub use form::{check_name, form, replica_count};
pub use hosts::addresses::check_addresses;
pub use hosts::latency::LatencyStats;
pub use hosts::replicas::{metadata_is_fully_replicated, missing_hosts};
pub use racks::racks_suffice;
pub use rebuild::throttle::Throttle;
pub use rebuild::urgency::{GroupUrgency, Work, groups_by_urgency, spare, work_by_urgency};
pub use rebuild::{KEYLESS_UPLOADS, LOST_STRIPES, NEW_DEGRADED_STRIPES, UNCHECKED_DRIVES, UNREACHED_HOSTS};
pub use records::{Table, form_at};
pub use sessions::DORMANT_TIMEOUT_MS;
pub use sessions::SESSION_TIMEOUT_MS;
pub use snapshots::UPLOAD_JOB;
pub use space::{is_full, usable_space};
