//! The shard's interface to the cluster map.

use forebay_types::{Geometry, LifetimeClass, PgId};
use forebay_wire::meta::MetaError;

/// Chooses placement groups for new stripes.
pub trait Placement {
    /// Returns exactly `count` placement groups, possibly with repeats, or [`MetaError::NoPlacement`] if none is
    /// writable.
    fn pick(&self, count: u32, class: LifetimeClass) -> Result<Vec<(PgId, Geometry)>, MetaError>;
}
