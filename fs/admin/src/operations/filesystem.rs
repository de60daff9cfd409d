//! Operations on filesystems and their quotas.

pub(crate) mod capacity;
pub mod delete;
pub mod forget_node;
pub mod fsck;
pub mod purge;
pub mod quota;
pub mod settings;
pub mod show;
