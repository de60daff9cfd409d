//! Hot and warm drives.
//!
//! Warm drives have placement groups of their own, which are never writable, so only a host's rewrite puts data there.
//! Clients of every release read them like any other group.

use forebay_types::{DriveId, Extent, HostId, StripeId, Uuid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ClusterMap, DriveEntry, DriveHealth, DriveState, PlacementGroup};

/// The bit that the number of a warm layout has.
const WARM_LAYOUT: u32 = 1 << 31;

/// The tier that a drive belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DriveClass {
    /// It takes new data.
    #[default]
    Hot,
    /// It is slower, and takes idle data.
    Warm,
}

impl DriveClass {
    /// Both classes.
    pub const ALL: [Self; 2] = [Self::Hot, Self::Warm];

    /// The number for a new layout of this class.
    pub fn next_layout(self, map: &ClusterMap) -> u32 {
        let number = map.groups.iter().map(|group| (group.layout & !WARM_LAYOUT) + 1).max().unwrap_or(1);
        if self == Self::Warm { number | WARM_LAYOUT } else { number }
    }
}

impl std::fmt::Display for DriveClass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Self::Hot { "hot" } else { "warm" })
    }
}

impl std::str::FromStr for DriveClass {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|it| it.to_string().eq_ignore_ascii_case(text.trim())).ok_or("write hot or warm")
    }
}

impl PlacementGroup {
    /// The class of its drives.
    pub fn class(&self) -> DriveClass {
        if self.layout & WARM_LAYOUT == 0 { DriveClass::Hot } else { DriveClass::Warm }
    }
}

impl ClusterMap {
    /// The drives of a class.
    pub fn drives_of(&self, class: DriveClass) -> impl Iterator<Item = &DriveEntry> + Clone {
        self.drives.iter().filter(move |drive| drive.class == class)
    }

    /// Whether there is a warm drive.
    pub fn has_warm_drives(&self) -> bool {
        self.drives_of(DriveClass::Warm).next().is_some()
    }

    /// A drive's class; hot if the drive is unknown.
    pub fn drive_class(&self, id: DriveId) -> DriveClass {
        self.drive(id).map_or(DriveClass::Hot, |drive| drive.class)
    }

    /// The class of a stripe's drives; hot if its group is unknown.
    pub fn stripe_class(&self, stripe: StripeId) -> DriveClass {
        self.group(stripe.pg()).map_or(DriveClass::Hot, PlacementGroup::class)
    }

    /// The class of the drives that have an extent's data, if any do.
    pub fn extent_class(&self, extent: &Extent) -> Option<DriveClass> {
        extent.location.stripe().map(|at| self.stripe_class(at.stripe))
    }

    /// Whether a drive or its host is draining, or has been removed.
    pub fn drive_is_leaving(&self, id: DriveId) -> bool {
        self.drive(id).is_none_or(|drive| drive.draining || self.host(drive.host).is_none_or(|host| host.draining))
    }

    /// Whether a warm group is being given up, because one of its drives is leaving and no other has taken that slot.
    pub fn is_retiring(&self, group: &PlacementGroup) -> bool {
        group.class() == DriveClass::Warm && group.drives.iter().any(|id| self.drive_is_leaving(*id))
    }
}

/// The encoding of a drive. The map is positional, so the class shares a field with the state.
#[derive(Serialize, Deserialize)]
pub(super) struct EncodedDrive {
    id: DriveId,
    host: HostId,
    uuid: Uuid,
    capacity_bytes: u64,
    state: EncodedState,
    draining: bool,
    health: DriveHealth,
}

#[derive(Serialize, Deserialize)]
enum EncodedState {
    Active,
    Failed,
    WarmActive,
    WarmFailed,
}

impl From<DriveEntry> for EncodedDrive {
    fn from(DriveEntry { id, host, uuid, capacity_bytes, state, draining, health, class }: DriveEntry) -> Self {
        let state = match (class, state) {
            (DriveClass::Hot, DriveState::Active) => EncodedState::Active,
            (DriveClass::Hot, DriveState::Failed) => EncodedState::Failed,
            (DriveClass::Warm, DriveState::Active) => EncodedState::WarmActive,
            (DriveClass::Warm, DriveState::Failed) => EncodedState::WarmFailed,
        };
        Self { id, host, uuid, capacity_bytes, state, draining, health }
    }
}

impl From<EncodedDrive> for DriveEntry {
    fn from(EncodedDrive { id, host, uuid, capacity_bytes, state, draining, health }: EncodedDrive) -> Self {
        let (class, state) = match state {
            EncodedState::Active => (DriveClass::Hot, DriveState::Active),
            EncodedState::Failed => (DriveClass::Hot, DriveState::Failed),
            EncodedState::WarmActive => (DriveClass::Warm, DriveState::Active),
            EncodedState::WarmFailed => (DriveClass::Warm, DriveState::Failed),
        };
        Self { id, host, uuid, capacity_bytes, state, draining, health, class }
    }
}
