//! `.snapshots`: a directory in the filesystem's root that shows each snapshot read-only.
//!
//! [`router`] sends each request to the live filesystem or to [`front`], by its node id. [`nodes`] maps the ids below
//! `.snapshots` to inodes, [`catalog`] caches the names of the snapshots, and [`tree`] and [`listings`] read them.

mod catalog;
mod front;
mod listings;
mod nodes;
mod router;
mod tree;

pub(crate) use router::Router;
