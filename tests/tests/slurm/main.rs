//! Jobs on a real Slurm. `FOREBAY_LAB_SLURM` selects the release.

mod accounting;
mod base;
mod bypass;
mod credentials;
mod current;
mod datasets;
mod jobs;
mod nodes_heal;
mod releases;
mod round_trip;
mod site;
mod stage_out;
mod staging_soak;
mod users;
mod workflows;
