//! Monitoring, with real processes.

mod dashboard;
mod events;
mod health;
mod job_io;
