//! Replies about the buckets and keys of the S3 gateway.

use schemars::JsonSchema;
use serde::Serialize;

/// A bucket.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Bucket {
    /// Its name.
    pub name: String,
    /// Its filesystem.
    pub filesystem: String,
    /// Its directory, from the filesystem's root.
    pub path: String,
    /// The snapshot that it shows, if any.
    pub snapshot: Option<String>,
    /// Whether changes are refused.
    pub read_only: bool,
    /// The mode of new files, in octal; null if the gateway's umask decides.
    pub file_mode: Option<String>,
    /// The same for directories.
    pub directory_mode: Option<String>,
}

/// An S3 key, without its secret.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct S3Key {
    /// Its access key id.
    pub id: String,
    /// The user that it acts as.
    pub uid: u32,
    /// Its organization.
    pub organization: String,
    /// The only buckets that it may use, each with a prefix if it is confined to one; empty for all.
    pub buckets: Vec<String>,
    /// Whether changes are refused.
    pub read_only: bool,
    /// When it was created, in seconds since 1970.
    pub created_s: i64,
    /// When it stops working.
    pub expires_s: Option<i64>,
    /// Whether a recovery has suspended it.
    pub suspended: bool,
}

/// A new S3 key.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct NewS3Key {
    /// Its access key id.
    pub id: String,
    /// Its secret, which cannot be shown again.
    pub secret: String,
    /// The user that it acts as.
    pub uid: u32,
    /// When it stops working, in seconds since 1970.
    pub expires_s: Option<i64>,
}

/// A deleted S3 key.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RevokedS3Key {
    /// Its access key id.
    pub id: String,
}

/// S3 keys that are valid again.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ReinstatedS3Keys {
    /// Their access key ids.
    pub ids: Vec<String>,
}
