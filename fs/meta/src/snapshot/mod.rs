//! Filesystem snapshots in one shard. `docs/internals/snapshots.md` gives the design.
//!
//! Invariants:
//!
//! * A snapshot sees a row's version with the lowest `until` that is at least its id, and otherwise the live row.
//! * An entry that changes a row first saves it, unless the newest snapshot already sees a version of it. Only a
//!   rewrite does not: it changes where the row's data is, for the snapshots too. Nor does the deletion of an orphan,
//!   for the snapshots in which it was one already.
//! * A version of an extent counts in its stripe's live bytes.

mod copy;
mod cut;
mod reads;
mod space;
mod state;
pub(crate) mod steps;
pub(crate) mod versions;
mod view;

pub use cut::{CutDriver, CutProgress};
pub(crate) use reads::{is_seen, read_live, shares_data};
pub(crate) use state::{SnapshotState, Snapshots};
pub(crate) use view::View;
