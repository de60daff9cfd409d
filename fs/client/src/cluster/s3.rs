//! The buckets and keys of the S3 gateway.

use std::collections::BTreeMap;

use forebay_wire::access::{AccessChange, BucketModes, S3Catalog, S3Change, S3Key};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::store::Secret;

use crate::{ClientError, Cluster, wall_clock};

/// Random letters and digits.
fn random(len: usize) -> Result<String, ClientError> {
    let (mut text, mut bytes) = (String::new(), [0; 64]);
    while text.len() < len {
        getrandom::fill(&mut bytes).map_err(|error| ClientError::NoRandom { reason: error.to_string() })?;
        text.extend(bytes.into_iter().filter(u8::is_ascii_alphanumeric).map(char::from).take(len - text.len()));
    }
    Ok(text)
}

impl Cluster {
    /// The buckets and keys that the caller may see, without secrets.
    pub async fn s3_catalog(&self) -> Result<S3Catalog, ClientError> {
        match self.ask(&ClusterRequest::S3Catalog { known: Default::default(), secrets: false }).await? {
            ClusterReply::S3Catalog(Some(catalog)) => Ok(*catalog),
            _ => Err(ClientError::UnexpectedReply { what: "S3Catalog" }),
        }
    }

    /// The modes of the buckets that have some.
    pub async fn bucket_modes(&self) -> Result<BTreeMap<String, BucketModes>, ClientError> {
        match self.ask(&ClusterRequest::BucketModes).await? {
            ClusterReply::BucketModes(modes) => Ok(modes),
            _ => Err(ClientError::UnexpectedReply { what: "BucketModes" }),
        }
    }

    /// Changes the buckets or the keys.
    pub async fn change_s3(&self, change: S3Change) -> Result<(), ClientError> {
        self.administer(AdminRequest::Access(AccessChange::S3(Box::new(change)))).await.map(drop)
    }

    /// A random secret for a key.
    pub fn new_s3_secret() -> Result<Secret, ClientError> {
        random(40).map(Secret)
    }

    /// Creates a key with a random id, and returns it without its secret.
    pub async fn create_s3_key(
        &self,
        (uid, organization): (u32, Option<String>),
        secret: &Secret,
        (buckets, read_only): (Vec<String>, bool),
        lifetime_s: Option<u64>,
    ) -> Result<S3Key, ClientError> {
        let (id, secret, created_s) =
            (format!("FB{}", random(18)?.to_ascii_uppercase()), secret.clone(), wall_clock().secs);
        let expires_s = lifetime_s.map(|seconds| created_s.saturating_add_unsigned(seconds));
        let key = S3Key { id, secret, organization: 0, uid, buckets, read_only, created_s, expires_s };
        self.change_s3(S3Change::CreateKey { key: key.clone(), organization }).await?;
        Ok(S3Key { secret: Secret::default(), ..key })
    }
}
