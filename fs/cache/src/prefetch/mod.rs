//! Prefetch policies: they choose the opens, listings, attributes and strided reads to request speculatively.

pub(crate) mod list;
pub(crate) mod open;
pub(crate) mod stat;
pub(crate) mod strides;
