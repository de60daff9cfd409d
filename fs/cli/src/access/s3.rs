//! `forebay s3`: the buckets and the keys that S3 gateways serve.

use anyhow::Context;
use chrono::DateTime;
use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_types::{Cred, Errno, FileKind, InodeId};
use forebay_wire::access::{AccessChange, Bucket, S3Catalog, S3Change, S3Key, check_bucket_name};
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use forebay_wire::store::Secret;
use nix::unistd::User;
use serde_json::{Value, json};

use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    /// Serve directories as buckets.
    #[command(subcommand)]
    Bucket(BucketCommand),
    /// Give users keys. A key acts as its user, so modes, ACLs and quotas apply.
    #[command(subcommand)]
    Key(KeyCommand),
}

#[derive(Subcommand)]
pub enum BucketCommand {
    /// Serve a directory as a bucket.
    Add {
        /// The bucket's name: 3 to 63 lowercase letters, digits, '-' and '.'.
        #[arg(value_parser = bucket_name)]
        name: String,
        /// The filesystem and the directory, as in scratch/projects/a.
        #[arg(value_name = "FS[/DIR]")]
        place: String,
        /// Show the directory as it is in this snapshot.
        #[arg(long, value_name = "NAME")]
        snapshot: Option<String>,
        /// Refuse changes.
        #[arg(long)]
        ro: bool,
    },
    /// List the buckets. Those that users have created through S3 are plain directories, and are not shown.
    List,
    /// Stop serving a bucket. Its files stay.
    Remove {
        /// Its name.
        name: String,
    },
}

#[derive(Subcommand)]
pub enum KeyCommand {
    /// Create a key and print its secret, which cannot be shown again.
    Create {
        /// The user that it acts as, by name or number. The gateways must know this user.
        #[arg(long)]
        user: String,
        /// Confine it to this bucket. May be repeated.
        #[arg(long, value_name = "NAME", value_parser = bucket_name)]
        bucket: Vec<String>,
        /// Refuse changes.
        #[arg(long)]
        ro: bool,
        /// Let it work only for this long, as in 90d.
        #[arg(long, value_name = "DURATION", value_parser = lifetime)]
        expires: Option<u64>,
        /// Its organization [default: that of your credential, or else of --bucket, or else root].
        #[arg(long, value_name = "NAME")]
        org: Option<String>,
    },
    /// List the keys, without their secrets.
    List,
    /// Delete a key. Gateways refuse it within a few seconds.
    Revoke {
        /// Its access key id.
        id: String,
    },
    /// Make keys valid again that a recovery has suspended.
    Reinstate {
        /// Their access key ids.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

fn bucket_name(text: &str) -> Result<String, String> {
    check_bucket_name(text).map(|()| text.into())
}

fn lifetime(text: &str) -> Result<u64, String> {
    let seconds = forebay_directive::parse_duration_s(text).map_err(|error| error.to_string())?;
    if seconds > 0 { Ok(seconds) } else { Err("the key would never work: give a duration such as 90d".into()) }
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let cluster = connection.cluster()?;
    cluster.require_level(Level::THREE, "the S3 gateway").await?;
    match command {
        Command::Bucket(BucketCommand::Add { name, place, snapshot, ro }) => {
            let (fs, path) = place.split_once('/').unwrap_or((&place, ""));
            let path = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect::<Vec<_>>().join("/");
            let read_only = ro || snapshot.is_some();
            let mut bucket = Bucket { name, fs: fs.into(), path, snapshot: None, read_only, created_s: 0 };
            let fs = connection.filesystem(fs).await?;
            let found = find_directory(&fs, &mut bucket, snapshot).await;
            fs.abandon().await;
            found.with_context(|| format!("directory '{place}'"))?;
            change(&cluster, S3Change::AddBucket(bucket.clone())).await?;
            output.print_line(&describe_bucket(&bucket), || format!("added bucket '{}' for {place}", bucket.name));
        }
        Command::Bucket(BucketCommand::List) => list_buckets(&catalog(&cluster).await?.buckets, output),
        Command::Bucket(BucketCommand::Remove { name }) => {
            change(&cluster, S3Change::RemoveBucket { name: name.clone() }).await?;
            output.print_line(&json!({ "name": name }), || format!("removed bucket '{name}'; its files stay"));
        }
        Command::Key(KeyCommand::Create { user, bucket, ro, expires, org }) => {
            let now_s = forebay_client::wall_clock().secs;
            let key = S3Key {
                id: format!("FB{}", random(18)?.to_ascii_uppercase()),
                secret: Secret(random(40)?),
                organization: 0,
                uid: forebay_admin::operations::values::uid(&user)?,
                buckets: bucket,
                read_only: ro,
                created_s: now_s,
                expires_s: expires.map(|seconds| now_s.saturating_add_unsigned(seconds)),
            };
            change(&cluster, S3Change::CreateKey { key: key.clone(), organization: org }).await?;
            let value = json!({ "id": key.id, "secret": key.secret.0, "uid": key.uid, "expires_s": key.expires_s });
            output.print(&value, || format!("AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}", key.id, key.secret.0));
        }
        Command::Key(KeyCommand::List) => list_keys(&cluster, output).await?,
        Command::Key(KeyCommand::Reinstate { ids }) => {
            for id in &ids {
                change(&cluster, S3Change::ReinstateKey { id: id.clone() }).await?;
            }
            output.print_line(&json!({ "ids": ids }), || format!("reinstated {}", ids.join(", ")));
        }
        Command::Key(KeyCommand::Revoke { id }) => {
            change(&cluster, S3Change::RevokeKey { id: id.clone() }).await?;
            output.print_line(&json!({ "id": id }), || format!("revoked S3 key {id}"));
        }
    }
    Ok(())
}

/// Random letters and digits.
fn random(len: usize) -> anyhow::Result<String> {
    let (mut text, mut bytes) = (String::new(), [0; 64]);
    while text.len() < len {
        getrandom::fill(&mut bytes).map_err(|error| ClientError::NoRandom { reason: error.to_string() })?;
        text.extend(bytes.into_iter().filter(u8::is_ascii_alphanumeric).map(char::from).take(len - text.len()));
    }
    Ok(text)
}

async fn change(cluster: &Cluster, change: S3Change) -> Result<(), ClientError> {
    cluster.administer(AdminRequest::Access(AccessChange::S3(Box::new(change)))).await.map(drop)
}

async fn catalog(cluster: &Cluster) -> Result<S3Catalog, ClientError> {
    match cluster.ask(&ClusterRequest::S3Catalog { known: Default::default(), secrets: false }).await? {
        ClusterReply::S3Catalog(Some(catalog)) => Ok(*catalog),
        _ => Err(ClientError::UnexpectedReply { what: "S3Catalog" }),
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

fn describe_bucket(bucket: &Bucket) -> Value {
    let (path, snapshot) = (format!("/{}", bucket.path), bucket.snapshot.as_ref().map(|(_, name)| name));
    json!({ "name": bucket.name, "filesystem": bucket.fs, "path": path, "snapshot": snapshot, "read_only": bucket.read_only })
}

fn access(read_only: bool) -> String {
    if read_only { "read-only" } else { "read-write" }.into()
}

fn list_buckets(buckets: &[Bucket], output: &Output) {
    output.print(&buckets.iter().map(describe_bucket).collect::<Value>(), || {
        if buckets.is_empty() {
            return "no bucket yet: add one with 'forebay s3 bucket add'".into();
        }
        let mut rows = vec![["NAME", "DIRECTORY", "SNAPSHOT", "ACCESS"].map(str::to_owned).to_vec()];
        rows.extend(buckets.iter().map(|it| {
            let snapshot = it.snapshot.as_ref().map_or("-".into(), |(_, name)| name.clone());
            vec![it.name.clone(), format!("{}/{}", it.fs, it.path), snapshot, access(it.read_only)]
        }));
        table(&rows)
    });
}

async fn list_keys(cluster: &Cluster, output: &Output) -> anyhow::Result<()> {
    let (keys, policy) = (catalog(cluster).await?.keys, access::policy(cluster).await?);
    let describe = |key: &S3Key| {
        json!({
            "id": key.id, "uid": key.uid, "organization": policy.organization_name(key.organization), "buckets": key.buckets,
            "read_only": key.read_only, "created_s": key.created_s, "expires_s": key.expires_s,
            "suspended": key.is_suspended(),
        })
    };
    output.print(&keys.iter().map(describe).collect::<Value>(), || {
        if keys.is_empty() {
            return "no key yet: create one with 'forebay s3 key create'".into();
        }
        let time = |time_s| DateTime::from_timestamp(time_s, 0).map(|time| time.format("%F %R UTC").to_string());
        let mut rows = vec![["ID", "USER", "ORG", "BUCKETS", "ACCESS", "EXPIRES"].map(str::to_owned).to_vec()];
        rows.extend(keys.iter().map(|key| {
            vec![
                key.id.clone(),
                User::from_uid(key.uid.into()).ok().flatten().map_or(key.uid.to_string(), |user| user.name),
                policy.organization_name(key.organization).into(),
                if key.buckets.is_empty() { "all".into() } else { key.buckets.join(", ") },
                access(key.read_only),
                if key.is_suspended() {
                    "suspended".into()
                } else {
                    key.expires_s.and_then(time).unwrap_or("never".into())
                },
            ]
        }));
        table(&rows)
    });
    Ok(())
}
