//! The cluster core: who takes part, and where stripes go.
//!
//! Job: own the cluster map. [`form`] makes the first one, [`Cluster`] changes it as hosts come and go, filesystems
//! are made and tiers attached, and keeps the clients' sessions. [`placement`] lays out placement groups, `rebuild` gives
//! slots of lost drives to others, `balance` some of those of full drives to emptier ones, `need` says what is restored first, [`Pace`] says how fast their chunks may be
//! written anew, `replicas` says where metadata shards should be, [`Pulse`] how quick a host was of late, `slow` which hosts should not lead, `health` which drives new
//! stripes had better avoid, `room` whether what a host has would fit on the others.
//! Invariants: the epoch grows with every change of the map; a group's drives are in distinct hosts; groups are never
//! removed, and altered only in `writable` and where a slot goes to another drive, which is remembered until the slot is whole; ids are never reused; few groups change their members at once; what an
//! administrator asks for twice with one name happens once. Time comes in as milliseconds of a monotonic clock.
//! Knows no I/O, clock, randomness or threads: what must be stored comes out as a batch.
#![forbid(unsafe_code)]

mod answers;
mod balance;
mod cluster;
mod drives;
mod form;
mod health;
mod hosts;
mod need;
mod pace;
pub mod placement;
mod pulse;
mod rebuild;
mod records;
mod replicas;
mod room;
mod sessions;
mod slow;
mod tiers;

pub use cluster::{Cluster, HOST_TIMEOUT_MS, Outcome};
pub use form::{form, replica_count};
pub use need::{Need, Work, by_need, in_order, spare};
pub use pace::Pace;
pub use pulse::Pulse;
pub use records::Table;
pub use replicas::{metadata_is_whole, missing_hosts};
pub use room::{NoRoom, no_room};
pub use sessions::SESSION_TIMEOUT_MS;
