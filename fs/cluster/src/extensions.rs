//! The settings that are stored as extensions of the map's record.

use std::collections::BTreeSet;

use forebay_env::KvError;
use forebay_wire::details::{BackgroundWork, Racks};
use forebay_wire::stored::{Extensions, Tag};
use serde::de::DeserializeOwned;

/// The hosts' racks.
const RACKS: Tag = Tag::optional(1);
/// The paused background work.
const PAUSED: Tag = Tag::optional(2);

/// The decoded extensions.
#[derive(Clone, Default)]
pub(crate) struct MapExtensions {
    pub racks: Racks,
    pub paused: BTreeSet<BackgroundWork>,
    /// Those that a later version has written. They are written back unchanged.
    unknown: Extensions,
}

impl MapExtensions {
    pub fn decode(mut stored: Extensions) -> Result<Self, KvError> {
        Ok(Self { racks: take(&mut stored, RACKS)?, paused: take(&mut stored, PAUSED)?, unknown: stored })
    }

    /// Leaves out the defaults: at level 1 the record must have no extensions.
    pub fn encode(&self) -> Extensions {
        let mut stored = self.unknown.clone();
        if !self.racks.is_empty() {
            stored.set(RACKS, forebay_wire::encode(&self.racks).into());
        }
        if !self.paused.is_empty() {
            stored.set(PAUSED, forebay_wire::encode(&self.paused).into());
        }
        stored
    }
}

fn take<T: DeserializeOwned + Default>(stored: &mut Extensions, tag: Tag) -> Result<T, KvError> {
    let value = stored.take(tag).map_or_else(|| Ok(T::default()), |value| forebay_wire::decode(&value));
    value.map_err(|error| KvError { reason: format!("cannot read an extension of the cluster map: {error}") })
}
