//! What a host counts and reports about itself and its clients.

pub(crate) mod activity;
pub(crate) mod counters;
pub(crate) mod load;
pub(crate) mod metrics;
pub(crate) mod report;
