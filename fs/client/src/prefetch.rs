//! Metadata prefetch. The predictors of `forebay_cache` choose what to fetch, and these modules send the RPCs.

pub(crate) mod files;
pub(crate) mod listings;
pub(crate) mod names;
pub(crate) mod stats;
