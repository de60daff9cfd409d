//! Checks that an object which a credential wants to read is part of a file that it may read.

use forebay_client::ClientError;
use forebay_types::{ByteRange, Extent, FsId, InodeId, Location, ObjectRef, limits};
use forebay_wire::tier::TierError;

use super::{Mover, error};

/// Whether `extents` map all of `range` to `object`.
fn is_mapped_to(extents: &[Extent], range: ByteRange, object: &ObjectRef) -> bool {
    let mut at = range.offset;
    for part in extents.iter().filter_map(|extent| extent.clip(range)) {
        let offset = object.offset.saturating_add(at - range.offset);
        if part.range.offset != at || part.location != Location::Object(ObjectRef { offset, ..object.clone() }) {
            return false;
        }
        at = part.range.end();
    }
    at == range.end() && !range.is_empty()
}

impl Mover {
    /// Fails unless a file has `object` in `range`. `fs` is the filesystem `live`, or one of its snapshots.
    pub async fn check_cold(
        &self,
        (live, fs): (FsId, FsId),
        ino: InodeId,
        range: ByteRange,
        object: &ObjectRef,
    ) -> Result<(), TierError> {
        let refused = || TierError::Invalid { reason: format!("{ino} does not have that object at {}", range.offset) };
        if range.len > limits::COLD_READ_BYTES.into() {
            return Err(refused());
        }
        let mounted = self.stores.filesystem(live).await?;
        let extents = match fs == live {
            true => mounted.mover().extents_of(ino, range).await.map(|(_, extents)| extents),
            false => mounted.snapshot(fs).extents(ino, range).await,
        };
        if matches!(extents, Err(ClientError::SessionEnded)) {
            self.stores.forget(live, mounted.session()).await;
        }
        let extents = extents.map_err(|error| error::filesystem(&ino.to_string(), error))?;
        if is_mapped_to(&extents, range, object) { Ok(()) } else { Err(refused()) }
    }
}
