//! Jobs on a real Slurm. `FOREBAY_LAB_SLURM` selects the release.

mod accounting;
mod base;
mod bypass;
mod credentials;
mod current;
mod datasets;
mod io_limits;
mod jobs;
mod nodes_heal;
mod own_keys;
mod releases;
mod round_trip;
mod site;
mod stage_out;
mod staging_soak;
mod users;
mod workflows;
