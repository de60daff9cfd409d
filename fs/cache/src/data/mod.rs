//! The read path: caches of file data, and the policy that hedges slow reads.

pub(crate) mod hedge;
pub(crate) mod passthrough;
pub(crate) mod read_around;
pub(crate) mod read_around_data;
pub(crate) mod read_cache;
mod reuse;
