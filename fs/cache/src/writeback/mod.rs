//! Write-back: buffers dirty data, divides it into stripes, and plans the defragmentation of small extents.

pub(crate) mod buffer;
pub(crate) mod build_stripe;
pub(crate) mod pack;
pub(crate) mod patterns;
pub mod repack;
pub(crate) mod stragglers;
