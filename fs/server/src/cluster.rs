//! A host's part in the cluster group, and what it coordinates while it leads that group.

pub(crate) mod details;
pub(crate) mod heartbeat;
pub(crate) mod links;
pub(crate) mod peers;
pub(crate) mod quota;
pub(crate) mod recovery;
pub(crate) mod service;
pub(crate) mod snapshots;
pub(crate) mod upgrade;
