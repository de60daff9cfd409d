//! Applies the cluster's level to changes before they enter a shard's log.

use std::sync::atomic::Ordering::Relaxed;

use forebay_meta::Input;
use forebay_tier::evict::key;
use forebay_types::{Errno, Extent, Location};
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaCall, MetaError, MutateOp, Mutation};

use super::Metadata;

/// Checks an input against the level. Every proposal passes through here.
pub(super) fn check(level: Level, input: &Input) -> Result<(), MetaError> {
    level.require(input.level(), "this operation").map_err(|refusal| MetaError::Storage { reason: refusal.to_string() })
}

impl Metadata {
    /// Prepares for [`check`]: the caller may have learned of a new level before this host.
    pub(super) async fn admit(&self, call: &mut MetaCall) -> Result<(), MetaError> {
        if let MetaCall::Mutate(mutation) = call {
            self.tag_allocation(mutation).await?;
        }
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

    /// From level 3, makes new stripes carry their filesystem's tag. A credential could not read an untagged stripe of
    /// a filesystem that was created at that level, so the level is fetched once for each newer filesystem.
    async fn tag_allocation(&self, mutation: &mut Mutation) -> Result<(), MetaError> {
        let MutateOp::AllocateStripes { count, class } = mutation.op else { return Ok(()) };
        if self.client.level() < Level::THREE && mutation.fs.0 > self.last_untagged_fs.load(Relaxed) {
            self.client.current_level().await.map_err(|_| MetaError::Busy)?;
            self.last_untagged_fs.fetch_max(mutation.fs.0, Relaxed);
        }
        if self.client.level() >= Level::THREE {
            mutation.op = MutateOp::AllocateTaggedStripes { count, class };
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
