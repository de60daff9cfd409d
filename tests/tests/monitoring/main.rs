//! Monitoring, with real processes.

mod dashboard;
mod job_io;
