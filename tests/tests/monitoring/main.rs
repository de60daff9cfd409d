//! Monitoring, with real processes.

mod dashboard;
mod health;
mod job_io;
