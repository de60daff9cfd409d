//! The tier core: the movers' decisions, without I/O, clock, async code or threads.
//!
//! * [`name`], [`glob`], [`clash`] and [`import`] select objects and map their keys to paths.
//! * [`exports`] and [`metadata`] restore what an object cannot hold: modes, times, symlinks and empty directories.
//! * [`recall`] and [`evict`] plan which parts of a file to fetch or free.
//! * [`origin`] tracks whether a file still equals its cold copy, and [`hold`] whether it is protected from eviction.
//! * [`hashes`] and [`expected`] say what an imported object must contain.
//! * [`export`], [`link`], [`manifest`] and [`pieces`] decide what an export reads and writes.
//! * [`whole`] tells by its format whether a saved file is cut.
//! * [`progress`] and [`table`] track tasks.
//! * [`share`] divides a large task between hosts, and [`concurrency`] limits the requests to a store.
//! * [`fence`] blocks tasks while a tier is being detached.
//! * [`upload`] is the format of uploaded snapshots.
//!
//! Invariants:
//!
//! * Every plan is computed from the current state, so a restarted task resumes where it stopped.
//! * A part lists exactly the extents that must still be there when it is exchanged. Small ones need not be adjacent.
#![forbid(unsafe_code)]

pub mod clash;
pub mod concurrency;
pub mod evict;
pub mod expected;
pub mod export;
pub mod exports;
pub mod fence;
pub mod glob;
pub mod hashes;
pub mod hold;
pub mod import;
pub mod link;
pub mod manifest;
pub mod metadata;
pub mod name;
pub mod origin;
pub mod pieces;
pub mod pin;
pub mod progress;
pub mod recall;
pub mod secrets;
pub mod share;
pub mod table;
pub mod upload;
pub mod whole;
