//! Usage by age, and purging. Without the cluster key, the stager answers for the caller's own files.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use forebay_client::{ClientError, Filesystem};
use forebay_control::dataset::DatasetRequest;
use forebay_control::stager::{StagerReply, StagerRequest};
use forebay_directive::print_duration;
use forebay_purge::store::{self, Store};
use forebay_purge::{exempt, requests, usage};
use forebay_tier::evict::policy::STAGER_DIRECTORIES;
use forebay_types::{Cred, Errno, FileKind, limits};
use forebay_wire::meta::XattrWhen;
use forebay_wire::purge::{
    self, FileList, PurgePolicy, PurgeReply, PurgeRequest, PurgeStatus, Restored, Selection, XATTR,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::events::Category;
use crate::operations::{Connection, Operation, invalid, values};

const DAY_S: u64 = 86_400;

/// Show bytes and files by user, top directory and time since the last use. Users see their own.
#[derive(Args)]
pub struct Usage {
    /// The filesystem.
    pub fs: String,
    /// Count only below this directory.
    #[arg(long, default_value = "/")]
    pub path: String,
    /// Count only this user's files.
    #[arg(long)]
    pub user: Option<String>,
}

impl Operation for Usage {
    type Reply = purge::Usage;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (path, uid) = (normalize(connection, &self.path)?, self.user.as_deref().map(values::uid).transpose()?);
        let mut usage = match ask(connection, &self.fs, PurgeRequest::Usage(path.clone()))? {
            Some(_) if uid.is_some_and(|uid| !is_callers(connection, uid)) => return Err(not_yours()),
            Some(PurgeReply::Usage(own)) => own,
            _ => {
                let walk = async |fs: &Filesystem| {
                    check_directory(fs, &path).await?;
                    Ok(usage::of(fs, &path).await?)
                };
                connection.with_filesystem(&self.fs, walk).await?
            }
        };
        usage.rows.retain(|row| uid.is_none_or(|uid| uid == row.uid));
        if usage.rows.iter().any(|row| row.name.is_some()) {
            let names = staged_names(connection, &self.fs)?;
            for name in usage.rows.iter_mut().filter_map(|row| row.name.as_mut()) {
                *name = names.get(name).unwrap_or(name).clone();
            }
        }
        Ok(usage)
    }
}

/// The fuller names of the jobs and datasets that the stager shows to the caller. Without a stager there are none.
fn staged_names(connection: &Connection, fs: &str) -> anyhow::Result<HashMap<String, String>> {
    const TIMEOUT: Duration = Duration::from_secs(10);
    let (stager, mut names) = (connection.stager()?, HashMap::new());
    if connection.site()?.is_none_or(|site| site.storage.filesystem != fs) {
        return Ok(names);
    }
    let Ok(StagerReply::Jobs(jobs)) = stager.call_within(StagerRequest::Status { job: None }, TIMEOUT) else {
        return Ok(names);
    };
    names.extend(jobs.iter().map(|it| (format!("job {}", it.job), format!("job {} ({})", it.job, it.name))));
    if let Ok(StagerReply::Dataset(reply)) =
        stager.call_within(StagerRequest::Dataset(DatasetRequest::List { target: None }), TIMEOUT)
    {
        let known = reply.datasets.iter().filter(|it| !it.uri.is_empty());
        names.extend(known.map(|it| (format!("dataset {}", it.id), format!("dataset {}", it.uri))));
    }
    Ok(names)
}

/// Purge the files that have not been used for some time. It replaces the previous policy entirely.
#[derive(Args)]
pub struct Set {
    /// The filesystem.
    pub fs: String,
    /// Purge below this directory. May be repeated.
    #[arg(long, value_name = "DIR", required = true)]
    pub path: Vec<String>,
    /// Purge files that have been neither read, changed nor created for this long, such as 60d.
    #[arg(long, value_name = "TIME", value_parser = period_s)]
    pub after: u64,
    /// Tell the owner at least this long before [default: 7d, or half of --after if that is less].
    #[arg(long, value_name = "TIME", value_parser = period_s)]
    pub notice: Option<u64>,
    /// Keep purged files for this long, so that they can be restored.
    #[arg(long, value_name = "TIME", value_parser = period_s, default_value = "14d")]
    pub grace: u64,
    /// Leave out this file or directory. May be repeated.
    #[arg(long, value_name = "PATH")]
    pub exempt: Vec<String>,
    /// Leave out this user's files. May be repeated.
    #[arg(long, value_name = "USER")]
    pub exempt_user: Vec<String>,
    /// Leave out this group's files. May be repeated.
    #[arg(long, value_name = "GROUP")]
    pub exempt_group: Vec<String>,
    /// Do not wait for the stager to mail the owners, as on a filesystem that has no stager.
    #[arg(long)]
    pub no_mail: bool,
    /// Change nothing, and list the files whose owners would be notified now.
    #[arg(long)]
    pub dry_run: bool,
}

/// The result of [`Set`].
#[derive(Serialize, JsonSchema)]
pub struct Applied {
    /// The policy.
    pub policy: PurgePolicy,
    /// After a dry run, the files that would be purged first.
    pub would_purge: Option<FileList>,
}

impl Operation for Set {
    type Reply = Applied;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let policy = self.policy(connection)?;
        let set = async |fs: &Filesystem| {
            for path in &policy.paths {
                check_directory(fs, path).await?;
            }
            for path in &policy.exempt_paths {
                // A misspelt exemption would lose files.
                if let Err(ClientError::Posix(errno)) = fs.resolve(&Cred::ROOT, path).await {
                    let remedy = "give a path from the filesystem's root, without symlinks";
                    return Err(invalid(format!("--exempt {path:?}: {errno}: {remedy}")));
                }
                if fs.resolve(&Cred::ROOT, path).await?.kind == FileKind::Symlink {
                    return Err(invalid(format!("--exempt {path:?} is a symlink: give the path that it points to")));
                }
            }
            if self.dry_run {
                return Ok(Some(requests::dry_run(fs, &policy).await?));
            }
            Store::open(fs).await?;
            exempt::mark(fs, &policy.exempt_paths).await?;
            write(fs, &policy).await.map(|()| None)
        };
        let would_purge = connection.with_filesystem(&self.fs, set).await?;
        Ok(Applied { policy, would_purge })
    }

    fn event(&self) -> Option<Category> {
        (!self.dry_run).then_some(Category::Tier)
    }
}

impl Set {
    fn policy(&self, connection: &Connection) -> anyhow::Result<PurgePolicy> {
        let notice_s = self.notice.unwrap_or((self.after / 2).clamp(1, 7 * DAY_S));
        if notice_s >= self.after {
            let (notice, after) = (print_duration(notice_s), print_duration(self.after));
            return Err(invalid(format!("--after {after} leaves no time for a notice of {notice}: give a longer one")));
        }
        let mut paths = normalize_all(connection, &self.path)?;
        paths.dedup_by(|below, above| std::path::Path::new(below).starts_with(above));
        let is_stagers = |path: &&String| path.split('/').nth(1).is_some_and(|top| STAGER_DIRECTORIES.contains(&top));
        if let Some(path) = paths.iter().find(is_stagers) {
            return Err(invalid(format!(
                "--path {path:?} holds jobs or datasets, which the stager manages: give another"
            )));
        }
        Ok(PurgePolicy {
            paths,
            after_s: self.after,
            notice_s,
            grace_s: self.grace,
            sends_mail: !self.no_mail,
            exempt_paths: normalize_all(connection, &self.exempt)?,
            exempt_uids: self.exempt_user.iter().map(|name| values::uid(name)).collect::<Result<_, _>>()?,
            exempt_gids: self.exempt_group.iter().map(|name| values::gid(name)).collect::<Result<_, _>>()?,
        })
    }
}

/// Show the policy, and what it did last.
#[derive(Args)]
pub struct Show {
    /// The filesystem.
    pub fs: String,
}

impl Operation for Show {
    type Reply = PurgeStatus;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        if let Some(PurgeReply::Status(status)) = ask(connection, &self.fs, PurgeRequest::Status)? {
            return Ok(status);
        }
        connection.with_filesystem(&self.fs, async |fs| Ok(requests::status(fs, &Cred::ROOT).await?)).await
    }
}

/// Turn purging off. Purged files can be restored until their grace period ends.
#[derive(Args)]
pub struct Clear {
    /// The filesystem.
    pub fs: String,
}

impl Operation for Clear {
    type Reply = PurgeStatus;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let clear = async |fs: &Filesystem| {
            if let Some(policy) = store::policy(fs).await? {
                write(fs, &PurgePolicy { paths: Vec::new(), ..policy }).await?;
            }
            Ok(requests::status(fs, &Cred::ROOT).await?)
        };
        connection.with_filesystem(&self.fs, clear).await
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

/// The files that a command is about.
#[derive(Args)]
pub struct Files {
    /// The filesystem.
    pub fs: String,
    /// Only the files at or below these paths.
    #[arg(value_parser = OsStringValueParser::new().map(|path| path.to_string_lossy().into_owned()))]
    pub paths: Vec<String>,
    /// Only this user's files.
    #[arg(long)]
    pub user: Option<String>,
}

impl Files {
    /// Also returns the stager's reply, if it has been asked.
    fn select(
        &self,
        connection: &Connection,
        request: fn(Selection) -> PurgeRequest,
    ) -> anyhow::Result<(Selection, Option<PurgeReply>)> {
        let uid = self.user.as_deref().map(values::uid).transpose()?;
        let selection = Selection { paths: normalize_all(connection, &self.paths)?, uid };
        let reply = ask(connection, &self.fs, request(selection.clone()))?;
        Ok((selection, reply))
    }
}

/// List the files that will be purged. Users see their own.
#[derive(Args)]
#[group(skip)]
pub struct Due {
    #[command(flatten)]
    files: Files,
}

impl Operation for Due {
    type Reply = FileList;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (which, reply) = self.files.select(connection, PurgeRequest::Due)?;
        if let Some(PurgeReply::Files(own)) = reply {
            return Ok(own);
        }
        connection.with_filesystem(&self.files.fs, async |fs| Ok(requests::due(fs, &Cred::ROOT, &which).await?)).await
    }
}

/// List the purged files that can still be restored. Users see their own.
#[derive(Args)]
#[group(skip)]
pub struct List {
    #[command(flatten)]
    files: Files,
}

impl Operation for List {
    type Reply = FileList;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (which, reply) = self.files.select(connection, PurgeRequest::Purged)?;
        if let Some(PurgeReply::Files(own)) = reply {
            return Ok(own);
        }
        connection
            .with_filesystem(&self.files.fs, async |fs| Ok(requests::purged(fs, &Cred::ROOT, &which).await?))
            .await
    }
}

/// Put purged files back; the path / stands for all. Users restore their own. No file is replaced.
#[derive(Args)]
#[group(skip)]
pub struct Restore {
    #[command(flatten)]
    files: Files,
    /// Restore them below this directory instead, with their paths. Needs the cluster key.
    #[arg(long, value_name = "DIR")]
    to: Option<String>,
}

impl Operation for Restore {
    type Reply = Restored;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let Files { fs: name, paths, .. } = &self.files;
        if paths.is_empty() {
            return Err(invalid("name the files or directories to restore, or / for all".to_owned()));
        }
        let below = self.to.as_deref().map(|dir| normalize(connection, dir)).transpose()?.unwrap_or_default();
        if self.to.is_some() {
            connection.cluster_key().context("--to needs the cluster key")?;
        }
        let done = match self.files.select(connection, PurgeRequest::Restore)? {
            (_, Some(PurgeReply::Restored(own))) => own,
            (which, _) => {
                connection
                    .with_filesystem(name, async |fs| Ok(requests::restore(fs, &Cred::ROOT, &which, &below).await?))
                    .await?
            }
        };
        if done.restored.files + done.failed.files == 0 {
            return Err(invalid(format!(
                "no purged file is at or below {paths:?}: see 'forebay fs purge list {name}'"
            )));
        }
        Ok(done)
    }
}

fn period_s(text: &str) -> Result<u64, String> {
    // A bare 60 is more likely meant as days than as seconds.
    if text.trim().parse::<f64>().is_ok() {
        return Err("give a unit, as in 60d".to_owned());
    }
    Some(values::duration(text)?).filter(|seconds| *seconds > 0).ok_or_else(|| "give at least 1s".to_owned())
}

fn ask(connection: &Connection, fs: &str, request: PurgeRequest) -> anyhow::Result<Option<PurgeReply>> {
    match connection.ask_without_key(fs, StagerRequest::Purge(request))? {
        None => Ok(None),
        Some(StagerReply::Purge(reply)) => Ok(Some(*reply)),
        Some(_) => anyhow::bail!("the stager's reply is not understood: use the same release of Forebay"),
    }
}

fn is_callers(connection: &Connection, uid: u32) -> bool {
    connection.stager().is_ok_and(|stager| [0, uid].contains(&stager.uid()))
}

fn not_yours() -> anyhow::Error {
    invalid("only root can see the files of another user: leave out --user".to_owned())
}

/// Returns a path from the filesystem's root, as `/a/b`. It may be given below the site's mount point.
pub(crate) fn normalize(connection: &Connection, given: &str) -> anyhow::Result<String> {
    let mount = connection.site()?.map(|site| site.node.mount.clone());
    let below = mount.and_then(|mount| std::path::Path::new(given).strip_prefix(mount).ok()?.to_str());
    let names: Vec<&str> = below.unwrap_or(given).split('/').filter(|name| !name.is_empty() && *name != ".").collect();
    if !given.starts_with('/') || names.contains(&"..") {
        return Err(invalid(format!("the path {given:?} does not start with '/', or has '..': give an absolute one")));
    }
    Ok(format!("/{}", names.join("/")))
}

fn normalize_all(connection: &Connection, given: &[String]) -> anyhow::Result<Vec<String>> {
    let mut paths = given.iter().map(|path| normalize(connection, path)).collect::<anyhow::Result<Vec<_>>>()?;
    paths.sort_by(|a, b| a.split('/').cmp(b.split('/')));
    Ok(paths)
}

async fn check_directory(fs: &Filesystem, path: &str) -> anyhow::Result<()> {
    match fs.resolve(&Cred::ROOT, path).await {
        Ok(attr) if attr.kind == FileKind::Directory => Ok(()),
        Ok(_) | Err(ClientError::Posix(Errno::NoEntry | Errno::NotDirectory)) => Err(invalid(format!(
            "--path {path:?} is no directory of filesystem '{}': give its path from the filesystem's root, without symlinks",
            fs.name()
        ))),
        Err(error) => Err(error).with_context(|| path.to_owned()),
    }
}

async fn write(fs: &Filesystem, policy: &PurgePolicy) -> anyhow::Result<()> {
    let value = serde_json::to_vec(policy)?;
    // The report of a pass has a copy.
    if value.len() > limits::XATTR_VALUE_MAX - 4096 {
        return Err(invalid("the policy takes more than 60 KiB: exempt directories or groups instead".to_owned()));
    }
    fs.setxattr(&Cred::ROOT, fs.root(), XATTR.as_bytes(), &value, XattrWhen::Always).await?;
    Ok(fs.sync_all().await?)
}
