//! Metadata that the client caches under leases, and the opens and locks that it reclaims with them from a new leader.

pub(crate) mod cache;
pub(crate) mod locks;
pub(crate) mod lookup_hints;
pub(crate) mod opens;
pub(crate) mod parts;
