//! The site's configuration: the schema of `site.toml`, its validation, and the files generated from it.
//!
//! One file describes how Forebay runs at a site. Programs read it through [`SiteConfig`], and [`generate`] derives the
//! configuration of Slurm and systemd from it. An unknown key, a wrong type or an impossible value never falls back to
//! a default: it is an error that names the file, line, column, key and remedy. Generated files depend only on
//! `site.toml` and the Slurm version. This library runs no programs and does not use the network.
#![forbid(unsafe_code)]

mod access;
mod admin;
mod cache;
mod check;
mod command;
mod error;
mod gateway;
pub mod generate;
mod healing;
mod io_limit;
mod ldap;
mod metrics;
mod path_rule;
pub mod program;
mod schema;
mod value;
mod workspace;

pub use access::{AccessRule, Remote, SharedTier, TierAccess, as_directory};
pub use admin::Admin;
pub use cache::{Cache, Limits, Percent, Prestage};
pub use check::{Difference, differences};
pub use error::{Fault, SiteError};
pub use gateway::{Gateways, Protocol, S3, Share};
pub use healing::{Breaker, Mount};
pub use io_limit::IoLimit;
pub use ldap::{Ldap, LdapRole};
pub use metrics::Metrics;
pub use path_rule::PathRule;
pub use schema::{
    Bypass, Cluster, Commit, Flush, Gate, GateKind, JobKeep, Node, Notify, Paths, Rdma, SiteConfig, Slurm, Socket,
    StageIn, StageOut, Storage, Store,
};
pub use value::{Backoff, DatasetMount, Endpoint, Retries, Seconds, SlurmVersion};
pub use workspace::{Size, Workspaces};
