//! Refuses the changes that the cluster's level does not allow, before they enter a shard's log.

use forebay_meta::Input;
use forebay_tier::evict::key;
use forebay_types::{Errno, Extent, Location};
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaCall, MetaError, MutateOp};

use super::Metadata;

/// Checks an input against the level. Every proposal passes through here.
pub(super) fn check(level: Level, input: &Input) -> Result<(), MetaError> {
    level.require(input.level(), "this operation").map_err(|refusal| MetaError::Storage { reason: refusal.to_string() })
}

impl Metadata {
    /// Prepares for [`check`]: the caller may have learned of a new level before this host.
    pub(super) async fn admit(&self, call: &MetaCall) -> Result<(), MetaError> {
        let needed = match call {
            MetaCall::Mutate(mutation) if shares_evicted_data(&mutation.op) => return Err(Errno::CrossDevice.into()),
            MetaCall::Mutate(mutation) => mutation.op.level(),
            MetaCall::Peer(step) => step.action.level(),
            MetaCall::Read { .. } | MetaCall::Stripes(_) => return Ok(()),
        };
        if needed > self.client.level() {
            self.client.current_level().await.map_err(|_| MetaError::Busy)?;
        }
        Ok(())
    }
}

/// Clients of release 0.1.0 copy references to evicted objects between shards. The collector could delete such an object
/// while the copy is in flight, so they are told to copy the data instead.
fn shares_evicted_data(op: &MutateOp) -> bool {
    let is_evicted = |extent: &Extent| matches!(&extent.location, Location::Object(o) if key::is_evicted(&o.key));
    matches!(op, MutateOp::Share(shared) if shared.extents.iter().any(is_evicted))
}
