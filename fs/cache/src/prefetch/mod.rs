//! Prefetch policies: they choose the names, opens, listings, attributes and strided reads to request speculatively.

pub(crate) mod list;
pub(crate) mod names;
pub(crate) mod open;
pub(crate) mod sequential;
pub(crate) mod stat;
pub(crate) mod strides;
pub(crate) mod subtrees;
