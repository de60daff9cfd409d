//! The stages of a job's record, from its plan to its release.

pub(crate) mod added;
pub(crate) mod checkpoints;
pub(crate) mod confirmation;
pub(crate) mod copies;
pub(crate) mod inputs;
pub(crate) mod plan;
pub(crate) mod release;
pub(crate) mod relief;
pub(crate) mod run;
pub(crate) mod stage_in;
pub(crate) mod stage_out;
pub(crate) mod versions;
