//! The parts of `forebay-site` that inspect this host: its programs, files and sockets.

pub mod doctor;
mod program;
pub mod slurm;
