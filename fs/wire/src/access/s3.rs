//! The buckets and keys of the S3 gateway. The cluster group stores them, and gateways fetch them.

use forebay_types::{Epoch, FsId};
use serde::{Deserialize, Serialize};

use crate::store::Secret;

/// A directory that gateways serve as a bucket. It belongs to the organization of its filesystem.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Bucket {
    /// Unique in the cluster.
    pub name: String,
    /// The filesystem's name. The bucket is deleted with its filesystem.
    pub fs: String,
    /// The directory, without a slash at either end; empty for the root.
    pub path: String,
    /// The id and the name of the snapshot that it shows, if it does not show the live filesystem.
    pub snapshot: Option<(FsId, String)>,
    /// Whether changes are refused.
    pub read_only: bool,
    /// When it was added, in seconds since 1970. The cluster group fills it in.
    pub created_s: i64,
}

/// An S3 key pair, which acts as a POSIX user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct S3Key {
    /// The access key id.
    pub id: String,
    /// The secret access key; empty unless a gateway has asked.
    pub secret: Secret,
    /// The organization whose gateways accept it. The cluster group fills it in.
    pub organization: u32,
    /// The user; never 0. Gateways look up its groups.
    pub uid: u32,
    /// The only buckets that it may use; empty for all. An entry `BUCKET/PREFIX` allows only the keys with that prefix.
    pub buckets: Vec<String>,
    /// Whether changes are refused.
    pub read_only: bool,
    /// When it was created, in seconds since 1970. The cluster group fills it in.
    pub created_s: i64,
    /// When it stops working.
    pub expires_s: Option<i64>,
}

/// The modes of the files and directories that are made through a bucket, in place of the gateway's umask.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct BucketModes {
    /// That of files.
    pub file: Option<u16>,
    /// That of directories.
    pub directory: Option<u16>,
}

/// Splits an entry of [`S3Key::buckets`] into its bucket and its prefix.
pub fn split_scope(scope: &str) -> (&str, &str) {
    scope.split_once('/').unwrap_or((scope, ""))
}

/// Checks an entry of [`S3Key::buckets`].
pub fn check_scope(scope: &str) -> Result<(), String> {
    let (bucket, prefix) = split_scope(scope);
    check_bucket_name(bucket)?;
    if prefix.len() > 1024 || prefix.split_terminator('/').any(|name| matches!(name, "" | "." | "..")) {
        return Err("no key can have this prefix: use up to 1,024 bytes, without '//', '.' and '..'".into());
    }
    Ok(())
}

impl S3Key {
    /// Whether it may use a key or a prefix of a bucket. `None` asks whether it may use any.
    pub fn reaches(&self, bucket: &str, key: Option<&str>) -> bool {
        let mut scopes = self.buckets.iter().map(|scope| split_scope(scope));
        self.buckets.is_empty()
            || scopes.any(|(name, prefix)| name == bucket && key.is_none_or(|it| it.starts_with(prefix)))
    }

    /// Whether a recovery has suspended it. Its expiry is then negated, or 0 for none, so gateways of any release refuse it.
    pub fn is_suspended(&self) -> bool {
        self.expires_s.is_some_and(|end| end <= 0)
    }

    /// Suspends or reinstates it.
    pub fn set_suspended(&mut self, is_suspended: bool) {
        let end = self.expires_s.unwrap_or(0).saturating_abs();
        self.expires_s = if is_suspended { Some(-end) } else { (end > 0).then_some(end) };
    }
}

/// The buckets and keys that a caller may see.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct S3Catalog {
    /// The epoch of the map that it belongs to.
    pub epoch: Epoch,
    /// In order of name.
    pub buckets: Vec<Bucket>,
    /// In order of id.
    pub keys: Vec<S3Key>,
}

/// A change of the [`S3Catalog`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum S3Change {
    /// Add a bucket.
    AddBucket(Bucket),
    /// Remove a bucket. Its files stay.
    RemoveBucket { name: String },
    /// Add a key.
    CreateKey {
        key: S3Key,
        /// Its organization; `None` for that of its first bucket, or else of the caller.
        organization: Option<String>,
    },
    /// Delete a key.
    RevokeKey {
        /// Its access key id.
        id: String,
    },
    /// Make a key valid again that a recovery has suspended.
    ReinstateKey {
        /// Its access key id.
        id: String,
    },
    /// Add a bucket that has modes.
    AddBucketWithModes(Bucket, BucketModes),
}

/// What a user asks of the stager about the user's own keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum OwnS3Keys {
    /// Create one.
    Create {
        /// Its secret. The caller chooses it, so that no reply holds a secret.
        secret: Secret,
        /// As [`S3Key::buckets`].
        buckets: Vec<String>,
        /// Whether changes are refused.
        read_only: bool,
        /// How long it works; `None` for as long as the site allows.
        lifetime_s: Option<u64>,
    },
    /// List them.
    List,
    /// Delete the one with this id.
    Revoke(String),
}

/// Checks a bucket's name against the rules of S3, which clients apply too.
pub fn check_bucket_name(name: &str) -> Result<(), String> {
    let is_label = |label: &str| {
        let is_legal = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        !label.is_empty() && label.bytes().all(is_legal) && !label.starts_with('-') && !label.ends_with('-')
    };
    let is_reserved = name.parse::<std::net::Ipv4Addr>().is_ok() || name.starts_with("xn--");
    if (3..=63).contains(&name.len()) && name.split('.').all(is_label) && !is_reserved {
        return Ok(());
    }
    Err(format!(
        "'{}' is not a bucket name: use 3 to 63 lowercase letters, digits, '-' and '.', as in a host name",
        name.chars().take(80).collect::<String>().escape_debug()
    ))
}
