//! What operations return. The command line prints these types with `--json`, and the OpenAPI document describes them.

pub mod access;
pub mod cluster;
pub mod filesystems;
pub mod jobs;
pub mod s3;
pub mod tiers;

use schemars::JsonSchema;
use serde::Serialize;

/// What an operation has removed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Named {
    /// Its name.
    pub name: String,
}
