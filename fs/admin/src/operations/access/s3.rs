//! Manages the buckets and the keys that S3 gateways serve. A user without a key file reaches their own keys through
//! the stager.

use anyhow::{Context, bail};
use clap::Args;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_control::stager::{StagerReply, StagerRequest};
use forebay_types::{Cred, Errno, FileKind, InodeId};
use forebay_wire::access::{Bucket, BucketModes, OwnS3Keys, S3Change, S3Key, check_bucket_name, check_scope};
use forebay_wire::cluster::ClusterError;

use crate::operations::{Connection, Operation, invalid, values};
use crate::replies::{Named, s3 as replies};

/// Asks the stager if the caller has no key file. Returns the organization and the keys.
fn ask_stager(connection: &Connection, request: OwnS3Keys) -> anyhow::Result<Option<(String, Vec<S3Key>)>> {
    let Ok(Some(site)) = connection.site() else { return Ok(None) };
    match connection.ask_without_key(&site.storage.filesystem, StagerRequest::S3Keys(request))? {
        None => Ok(None),
        Some(StagerReply::S3Keys { organization, keys }) => Ok(Some((organization, keys))),
        Some(_) => bail!("the stager's reply is not understood: use the same release of Forebay"),
    }
}

fn bucket_name(text: &str) -> Result<String, String> {
    check_bucket_name(text).map(|()| text.into())
}

fn scope(text: &str) -> Result<String, String> {
    check_scope(text)?;
    Ok(text.strip_suffix('/').filter(|bucket| !bucket.contains('/')).unwrap_or(text).into())
}

fn lifetime(text: &str) -> Result<u64, String> {
    let seconds = forebay_directive::parse_duration_s(text).map_err(|error| error.to_string())?;
    if seconds > 0 { Ok(seconds) } else { Err("the key would never work: give a duration such as 90d".into()) }
}

/// Parses a mode that must have the `needed` bits.
fn mode(text: &str, needed: u16) -> Result<u16, String> {
    match u16::from_str_radix(text, 8) {
        Ok(0o1000..) => Err("give only permission bits; for a team's group, run 'chmod g+s' on the directory".into()),
        Ok(mode) if mode & needed == needed => Ok(mode),
        Ok(_) => Err(format!("its owner could not use what it uploads: give at least {needed:o}")),
        Err(_) => Err("give an octal mode, as in 660".into()),
    }
}

/// Serve a directory as a bucket.
#[derive(Args)]
pub struct AddBucket {
    /// The bucket's name: 3 to 63 lowercase letters, digits, '-' and '.'.
    #[arg(value_parser = bucket_name)]
    pub name: String,
    /// The filesystem and the directory, as in scratch/projects/a.
    #[arg(value_name = "FS[/DIR]")]
    pub place: String,
    /// Show the directory as it is in this snapshot.
    #[arg(long, value_name = "NAME")]
    pub snapshot: Option<String>,
    /// Refuse changes.
    #[arg(long)]
    pub ro: bool,
    /// The mode of new files, as in 660 [default: 666 less the gateway's umask].
    #[arg(long, value_name = "MODE", value_parser = |text: &str| mode(text, 0o600), conflicts_with_all = ["ro", "snapshot"])]
    pub file_mode: Option<u16>,
    /// The mode of new directories, as in 770 [default: 777 less the gateway's umask].
    #[arg(long, value_name = "MODE", value_parser = |text: &str| mode(text, 0o700), conflicts_with_all = ["ro", "snapshot"])]
    pub directory_mode: Option<u16>,
}

impl Operation for AddBucket {
    type Reply = replies::Bucket;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, place) = (connection.cluster()?, &self.place);
        let (fs, path) = place.split_once('/').unwrap_or((place, ""));
        let path = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect::<Vec<_>>().join("/");
        let (name, read_only) = (self.name.clone(), self.ro || self.snapshot.is_some());
        let mut bucket = Bucket { name, fs: fs.into(), path, snapshot: None, read_only, created_s: 0 };
        let fs = connection.filesystem(fs).await?;
        let found = find_directory(&fs, &mut bucket, self.snapshot.clone()).await;
        fs.abandon().await;
        found.with_context(|| format!("directory '{place}'"))?;
        let modes = BucketModes { file: self.file_mode, directory: self.directory_mode };
        if modes.file.or(modes.directory).is_some() {
            cluster.change_s3(S3Change::AddBucketWithModes(bucket.clone(), modes)).await?;
        } else {
            cluster.change_s3(S3Change::AddBucket(bucket.clone())).await?;
        }
        Ok(describe_bucket(bucket, Some(&modes)))
    }
}

/// Fails unless the bucket's path is a directory, without a symlink on the way. Fills in the snapshot.
async fn find_directory(fs: &Filesystem, bucket: &mut Bucket, snapshot: Option<String>) -> Result<(), ClientError> {
    if let Some(name) = snapshot {
        bucket.snapshot = Some((fs.cluster().find_snapshot(fs.id(), &name).await?.id, name));
    }
    let mut dir = InodeId::ROOT;
    for name in bucket.path.split_terminator('/').map(str::as_bytes) {
        let found = match &bucket.snapshot {
            Some((id, _)) => fs.snapshot(*id).lookup(&Cred::ROOT, dir, name).await?,
            None => fs.lookup(&Cred::ROOT, dir, name).await?,
        };
        dir = match found.kind {
            FileKind::Directory => found.ino,
            FileKind::Symlink => {
                let reason = "gateways follow no symlink: give the path that it points to".into();
                return Err(ClusterError::Invalid { reason }.into());
            }
            _ => return Err(Errno::NotDirectory.into()),
        };
    }
    Ok(())
}

fn describe_bucket(bucket: Bucket, modes: Option<&BucketModes>) -> replies::Bucket {
    let octal = |mode: u16| format!("{mode:o}");
    replies::Bucket {
        name: bucket.name,
        filesystem: bucket.fs,
        path: format!("/{}", bucket.path),
        snapshot: bucket.snapshot.map(|(_, name)| name),
        read_only: bucket.read_only,
        file_mode: modes.and_then(|modes| modes.file).map(octal),
        directory_mode: modes.and_then(|modes| modes.directory).map(octal),
    }
}

/// List the buckets. Those that users have created through S3 are plain directories, and are not shown.
#[derive(Args)]
pub struct ListBuckets {}

impl Operation for ListBuckets {
    type Reply = Vec<replies::Bucket>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let (buckets, modes) = (cluster.s3_catalog().await?.buckets, cluster.bucket_modes().await?);
        Ok(buckets.iter().map(|bucket| describe_bucket(bucket.clone(), modes.get(&bucket.name))).collect())
    }
}

/// Stop serving a bucket. Its files stay.
#[derive(Args)]
pub struct RemoveBucket {
    /// Its name.
    pub name: String,
}

impl Operation for RemoveBucket {
    type Reply = Named;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        connection.cluster()?.change_s3(S3Change::RemoveBucket { name: self.name.clone() }).await?;
        Ok(Named { name: self.name.clone() })
    }
}

/// Create a key and print its secret, which cannot be shown again.
#[derive(Args)]
pub struct CreateKey {
    /// The user that it acts as, by name or number. The gateways must know this user [default: you, if the site lets
    /// users create keys].
    #[arg(long)]
    pub user: Option<String>,
    /// Confine it to this bucket, or to a prefix of it, as in data/run7/. May be repeated.
    #[arg(long, value_name = "NAME[/PREFIX]", value_parser = scope)]
    pub bucket: Vec<String>,
    /// Refuse changes.
    #[arg(long)]
    pub ro: bool,
    /// Let it work only for this long, as in 90d.
    #[arg(long, value_name = "DURATION", value_parser = lifetime)]
    pub expires: Option<u64>,
    /// Its organization [default: that of your credential, or else of --bucket, or else root].
    #[arg(long, value_name = "NAME", requires = "user")]
    pub org: Option<String>,
}

impl Operation for CreateKey {
    type Reply = replies::NewS3Key;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (buckets, read_only, lifetime_s) = (self.bucket.clone(), self.ro, self.expires);
        let secret = Cluster::new_s3_secret()?;
        let key = if let Some(user) = &self.user {
            let cluster = connection.cluster()?;
            cluster
                .create_s3_key((values::uid(user)?, self.org.clone()), &secret, (buckets, read_only), lifetime_s)
                .await?
        } else {
            let created =
                ask_stager(connection, OwnS3Keys::Create { secret: secret.clone(), buckets, read_only, lifetime_s })?;
            let needs_user = || invalid("a key acts as a user: name one with --user".to_owned());
            created.and_then(|(_, mut keys)| keys.pop()).ok_or_else(needs_user)?
        };
        Ok(replies::NewS3Key { id: key.id, secret: secret.0, uid: key.uid, expires_s: key.expires_s })
    }
}

/// List the keys, without their secrets. A user sees their own.
#[derive(Args)]
pub struct ListKeys {}

impl Operation for ListKeys {
    type Reply = Vec<replies::S3Key>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let describe = |organization: &str, key: S3Key| {
            let (organization, suspended) = (organization.to_owned(), key.is_suspended());
            let S3Key { id, uid, buckets, read_only, created_s, expires_s, .. } = key;
            replies::S3Key { id, uid, organization, buckets, read_only, created_s, expires_s, suspended }
        };
        if let Some((organization, keys)) = ask_stager(connection, OwnS3Keys::List)? {
            return Ok(keys.into_iter().map(|key| describe(&organization, key)).collect());
        }
        let cluster = connection.cluster()?;
        let (keys, policy) = (cluster.s3_catalog().await?.keys, super::policy(&cluster).await?);
        Ok(keys.into_iter().map(|key| describe(policy.organization_name(key.organization), key)).collect())
    }
}

/// Delete a key. Gateways refuse it within a few seconds.
#[derive(Args)]
pub struct RevokeKey {
    /// Its access key id.
    pub id: String,
}

impl Operation for RevokeKey {
    type Reply = replies::RevokedS3Key;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        if ask_stager(connection, OwnS3Keys::Revoke(self.id.clone()))?.is_none() {
            connection.cluster()?.change_s3(S3Change::RevokeKey { id: self.id.clone() }).await?;
        }
        Ok(replies::RevokedS3Key { id: self.id.clone() })
    }
}

/// Make keys valid again that a recovery has suspended.
#[derive(Args)]
pub struct ReinstateKeys {
    /// Their access key ids.
    #[arg(required = true, value_name = "ID")]
    pub ids: Vec<String>,
}

impl Operation for ReinstateKeys {
    type Reply = replies::ReinstatedS3Keys;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        for id in &self.ids {
            cluster.change_s3(S3Change::ReinstateKey { id: id.clone() }).await?;
        }
        Ok(replies::ReinstatedS3Keys { ids: self.ids.clone() })
    }
}
