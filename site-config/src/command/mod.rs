//! The parts of `forebay-site` that inspect or change this host: its programs, files and sockets.

pub mod bootstrap;
pub mod container_binds;
pub mod doctor;
pub mod failover;
pub mod finish_install;
pub mod init;
pub mod install;
mod program;
pub mod removal;
pub mod slurm;
