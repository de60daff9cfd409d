//! Lets users create and revoke their own keys of the S3 gateway, if `[s3] user_keys` allows it.
//!
//! A key belongs to the organization of the site's filesystem, because a uid means another user in any other.

use std::sync::Arc;

use forebay_client::{ClientError, Filesystem};
use forebay_control::stager::{Refusal, StagerReply};
use forebay_directive::print_duration;
use forebay_wire::access::{OwnS3Keys, S3Change};
use tokio::sync::Mutex;

use crate::forebay_fs::ForebayFs;
use crate::fs::FsError;

/// A user with this many keys can create no more, so that one cannot fill the cluster's catalog.
const KEYS_PER_USER: usize = 8;
/// The same for the bytes of a key's buckets and prefixes.
const SCOPE_BYTES: usize = 1100;
const SECRET_BYTES: usize = 64;

/// Serves `forebay s3 key` for users.
pub struct UserKeys {
    fs: Arc<ForebayFs>,
    /// The longest lifetime; `None` if users cannot create keys.
    lifetime_s: Option<u64>,
    turn: Mutex<()>,
}

fn refused(text: String) -> StagerReply {
    StagerReply::Refused(Refusal { exit_code: 2, code: "E-S3-KEY".into(), text })
}

impl UserKeys {
    /// Creates the service.
    pub fn new(settings: &forebay_site_config::S3, fs: Arc<ForebayFs>) -> Arc<Self> {
        Arc::new(Self { fs, lifetime_s: settings.user_key_lifetime_s(), turn: Mutex::new(()) })
    }

    pub(crate) async fn serve(&self, uid: u32, request: OwnS3Keys) -> Result<StagerReply, FsError> {
        let Some(most_s) = self.lifetime_s else {
            return Ok(refused("this site lets no user manage S3 keys: ask an administrator for one".into()));
        };
        let _turn = self.turn.lock().await;
        let serve = |fs: Filesystem| async move {
            match answer(&fs, (uid, most_s), request).await {
                Err(ClientError::Cluster(error)) => Ok(refused(error.to_string())),
                reply => reply,
            }
        };
        self.fs.with_session("the S3 keys", serve).await
    }
}

async fn answer(fs: &Filesystem, (uid, most_s): (u32, u64), request: OwnS3Keys) -> Result<StagerReply, ClientError> {
    let (cluster, mut keys) = (fs.cluster(), fs.cluster().s3_catalog().await?.keys);
    let policy = cluster.access_policy().await?;
    let own = policy.filesystem(fs.id()).ok_or(forebay_types::Errno::Stale)?.ownership.organization;
    let organization = policy.organization_name(own).to_owned();
    keys.retain(|key| (key.uid, key.organization) == (uid, own));
    match request {
        OwnS3Keys::List => {}
        OwnS3Keys::Create { lifetime_s, .. } if lifetime_s > Some(most_s) => {
            return Ok(refused(format!("a key may last at most {}: give a shorter --expires", print_duration(most_s))));
        }
        OwnS3Keys::Create { .. } if keys.len() >= KEYS_PER_USER => {
            return Ok(refused(format!("you have {} keys: remove one with 'forebay s3 key revoke'", keys.len())));
        }
        OwnS3Keys::Create { buckets, .. } if buckets.iter().map(|it| it.len() + 1).sum::<usize>() > SCOPE_BYTES => {
            return Ok(refused(format!("the buckets and prefixes take more than {SCOPE_BYTES} bytes: name fewer")));
        }
        OwnS3Keys::Create { secret, .. } if secret.0.len() > SECRET_BYTES => {
            return Ok(refused(format!("a secret has at most {SECRET_BYTES} characters")));
        }
        OwnS3Keys::Create { secret, buckets, read_only, lifetime_s } => {
            let (owner, lifetime_s) = ((uid, Some(organization.clone())), lifetime_s.or(Some(most_s)));
            keys = vec![cluster.create_s3_key(owner, &secret, (buckets, read_only), lifetime_s).await?];
        }
        OwnS3Keys::Revoke(id) => {
            keys.retain(|key| key.id == id);
            if keys.is_empty() {
                return Ok(refused(format!("you have no S3 key {id:?}: 'forebay s3 key list' shows yours")));
            }
            cluster.change_s3(S3Change::RevokeKey { id }).await?;
        }
    }
    Ok(StagerReply::S3Keys { organization, keys })
}
