//! Where files' data is stored: extent maps, stripes and the references to them.

pub(crate) mod dedup;
pub(crate) mod extents;
pub(crate) mod loans;
pub(crate) mod moved;
pub(crate) mod pins;
pub(crate) mod placement;
pub(crate) mod ragged;
pub(crate) mod receipt;
pub(crate) mod references;
pub(crate) mod reservation;
pub(crate) mod slots;
pub(crate) mod stripes;
