//! Prepares a client's mutation for a shard's log.

use forebay_tier::evict::key;
use forebay_types::{Errno, Extent, Location};
use forebay_wire::meta::{MetaError, MutateOp};

pub(super) fn admit(op: &mut MutateOp) -> Result<(), MetaError> {
    let is_evicted = |extent: &Extent| matches!(&extent.location, Location::Object(o) if key::is_evicted(&o.key));
    match op {
        // A credential can read only the stripes that carry its filesystem's tag.
        &mut MutateOp::AllocateStripes { count, class } => *op = MutateOp::AllocateTaggedStripes { count, class },
        // The collector could delete an evicted object while its reference is in flight between shards, so the client
        // must copy the data instead.
        MutateOp::Share(shared) if shared.extents.iter().any(is_evicted) => return Err(Errno::CrossDevice.into()),
        _ => {}
    }
    Ok(())
}
