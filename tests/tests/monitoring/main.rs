//! Monitoring, with real processes.

mod api;
mod dashboard;
mod events;
mod health;
mod job_io;
mod ldap;
mod organizations;
mod prometheus;
