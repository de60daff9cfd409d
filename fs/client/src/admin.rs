//! What administrators, hosts and the stager do with a cluster or a whole filesystem.

pub(crate) mod activity;
pub(crate) mod capacity;
pub(crate) mod fsck;
pub(crate) mod lost_files;
pub(crate) mod purge;
pub(crate) mod quota;
pub(crate) mod repair;
pub(crate) mod snapshots;
pub(crate) mod task;
pub(crate) mod unsent;
