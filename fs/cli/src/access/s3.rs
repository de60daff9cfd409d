//! `forebay s3`: the buckets and the keys that S3 gateways serve.

use chrono::DateTime;
use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access::s3::{
    AddBucket, CreateKey, ListBuckets, ListKeys, ReinstateKeys, RemoveBucket, RevokeKey,
};
use forebay_admin::replies::s3::{Bucket, S3Key};
use nix::unistd::User;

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
    Add(AddBucket),
    List(ListBuckets),
    Remove(RemoveBucket),
}

#[derive(Subcommand)]
pub enum KeyCommand {
    Create(CreateKey),
    List(ListKeys),
    Revoke(RevokeKey),
    Reinstate(ReinstateKeys),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Bucket(BucketCommand::Add(add)) => {
            output.print_line(&connection.perform(&add).await?, || {
                format!("added bucket '{}' for {}", add.name, add.place)
            });
        }
        Command::Bucket(BucketCommand::List(list)) => output.show(connection.perform(&list).await?, |all| buckets(all)),
        Command::Bucket(BucketCommand::Remove(remove)) => {
            output.print_line(&connection.perform(&remove).await?, || {
                format!("removed bucket '{}'; its files stay", remove.name)
            });
        }
        Command::Key(KeyCommand::Create(create)) => output.show(connection.perform(&create).await?, |key| {
            format!("AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}", key.id, key.secret)
        }),
        Command::Key(KeyCommand::List(list)) => output.show(connection.perform(&list).await?, |all| keys(all)),
        Command::Key(KeyCommand::Reinstate(keys)) => {
            output.print_line(&connection.perform(&keys).await?, || format!("reinstated {}", keys.ids.join(", ")));
        }
        Command::Key(KeyCommand::Revoke(revoke)) => {
            output.print_line(&connection.perform(&revoke).await?, || format!("revoked S3 key {}", revoke.id));
        }
    }
    Ok(())
}

fn access(read_only: bool) -> String {
    if read_only { "read-only" } else { "read-write" }.into()
}

fn buckets(buckets: &[Bucket]) -> String {
    if buckets.is_empty() {
        return "no bucket yet: add one with 'forebay s3 bucket add'".into();
    }
    let mut rows = vec![["NAME", "DIRECTORY", "SNAPSHOT", "ACCESS", "MODES"].map(str::to_owned).to_vec()];
    rows.extend(buckets.iter().map(|it| {
        let [snapshot, file, directory] =
            [&it.snapshot, &it.file_mode, &it.directory_mode].map(|it| it.as_deref().unwrap_or("-"));
        vec![
            it.name.clone(),
            format!("{}{}", it.filesystem, it.path),
            snapshot.into(),
            access(it.read_only),
            format!("{file}/{directory}"),
        ]
    }));
    table(&rows)
}

fn keys(keys: &[S3Key]) -> String {
    if keys.is_empty() {
        return "no key yet: create one with 'forebay s3 key create'".into();
    }
    let time = |time_s| DateTime::from_timestamp(time_s, 0).map(|time| time.format("%F %R UTC").to_string());
    let mut rows = vec![["ID", "USER", "ORG", "BUCKETS", "ACCESS", "EXPIRES"].map(str::to_owned).to_vec()];
    rows.extend(keys.iter().map(|key| {
        vec![
            key.id.clone(),
            User::from_uid(key.uid.into()).ok().flatten().map_or(key.uid.to_string(), |user| user.name),
            key.organization.clone(),
            if key.buckets.is_empty() { "all".into() } else { key.buckets.join(", ").escape_debug().to_string() },
            access(key.read_only),
            if key.suspended { "suspended".into() } else { key.expires_s.and_then(time).unwrap_or("never".into()) },
        ]
    }));
    table(&rows)
}
