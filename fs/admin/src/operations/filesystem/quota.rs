//! Manages the quotas of users, groups, jobs and directories.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use forebay_client::{ClientError, Filesystem};
use forebay_control::stager::{QuotaStatus, StagerReply, StagerRequest};
use forebay_control::view::JOBS;
use forebay_types::{Cred, Errno, InodeId, Limits, Owner, Quota, Space};
use forebay_wire::meta::{QuotaChange, QuotaState};

use crate::events::Category;
use crate::operations::{Connection, Operation, UsageError, values};
use crate::replies::filesystems::{ChangedQuota, QuotaLimits, QuotaUsage};

/// How long to wait for a quota change to reach every shard.
const IN_FORCE_WITHIN: Duration = Duration::from_secs(20);

/// Polling interval during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Set the quota of a user, group, job or directory. Limits that you omit are removed.
#[derive(Args)]
pub struct Set {
    /// The filesystem.
    pub fs: String,
    #[command(flatten)]
    whose: OwnerArgs,
    /// Hard limit on bytes, such as 50TiB. Writes beyond it fail with EDQUOT.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub hard_limit: Option<u64>,
    /// Soft limit on bytes, which may be exceeded during the grace period.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub soft_limit: Option<u64>,
    /// Hard limit on inodes (files, directories and others).
    #[arg(long, value_name = "N")]
    pub hard_files: Option<u64>,
    /// Soft limit on inodes, which may be exceeded during the grace period.
    #[arg(long, value_name = "N")]
    pub soft_files: Option<u64>,
    /// How long a soft limit may be exceeded, such as 12h or 7d.
    #[arg(long, value_name = "TIME", value_parser = grace, default_value = "7d")]
    pub grace: u32,
}

impl Set {
    /// Whether the quota is that of a directory, and not of a user or a group.
    pub fn is_of_directory(&self) -> bool {
        self.whose.path.is_some() || self.whose.job.is_some()
    }
}

impl Operation for Set {
    type Reply = ChangedQuota;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let hard = Limits { bytes: self.hard_limit, inodes: self.hard_files };
        let soft = Limits { bytes: self.soft_limit, inodes: self.soft_files };
        if [(soft.bytes, hard.bytes), (soft.inodes, hard.inodes)]
            .iter()
            .any(|(soft, hard)| hard.is_some() && soft > hard)
        {
            tracing::warn!("a soft limit above the hard limit has no effect; are the two exchanged?");
        }
        let quota = Quota { hard, soft, grace_secs: self.grace };
        connection.with_filesystem(&self.fs, async |fs| set(fs, &self.whose, quota).await).await
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Filesystem)
    }
}

/// Remove a quota.
#[derive(Args)]
pub struct Unset {
    /// The filesystem.
    pub fs: String,
    #[command(flatten)]
    whose: OwnerArgs,
}

impl Operation for Unset {
    type Reply = ChangedQuota;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        connection.with_filesystem(&self.fs, async |fs| unset(fs, &self.whose).await).await
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Filesystem)
    }
}

/// List quotas and their usage. Without the cluster key: your own and those of your groups.
#[derive(Args)]
pub struct List {
    /// The filesystem.
    pub fs: String,
    /// Include owners that have no quota.
    #[arg(long)]
    pub all: bool,
}

impl Operation for List {
    type Reply = Vec<QuotaUsage>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        if let Some(StagerReply::Quota(own)) = connection.ask_without_key(&self.fs, StagerRequest::Quota)? {
            let row = |QuotaStatus { owner, used, state, in_force }: QuotaStatus| {
                usage(account_name(owner), used, state.map(|state| (state, in_force)))
            };
            return Ok(own.into_iter().map(row).collect());
        }
        connection.with_filesystem(&self.fs, async |fs| list(fs, self.all).await).await
    }
}

/// The owner of a quota.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct OwnerArgs {
    /// A directory tree, relative to the filesystem's root, such as /projects/team-a.
    #[arg(long)]
    path: Option<String>,
    /// A user, by name or uid.
    #[arg(long)]
    user: Option<String>,
    /// A group, by name or gid.
    #[arg(long)]
    group: Option<String>,
    /// A job, by Slurm id. Covers its directory, except scratch directories with their own `capacity=`.
    #[arg(long, value_name = "ID")]
    job: Option<u32>,
}

impl OwnerArgs {
    async fn find(&self, fs: &Filesystem) -> anyhow::Result<Owner> {
        if let Some(job) = self.job {
            return match fs.resolve(&Cred::ROOT, &format!("{JOBS}/{job}")).await {
                Ok(attr) => Ok(Owner::Directory(attr.ino)),
                Err(ClientError::Posix(Errno::NoEntry)) => Err(UsageError::NoJob { job, fs: fs.name().into() }.into()),
                Err(error) => Err(error.into()),
            };
        }
        if let Some(path) = &self.path {
            let found = fs.resolve(&Cred::ROOT, path).await;
            let attr = found.with_context(|| format!("{path} in filesystem '{}'", fs.name()))?;
            if attr.kind != forebay_types::FileKind::Directory || attr.ino == InodeId::ROOT {
                return Err(UsageError::NoQuotaOn { path: path.clone() }.into());
            }
            return Ok(Owner::Directory(attr.ino));
        }
        match &self.user {
            Some(user) => values::uid(user).map(Owner::User),
            None => values::gid(self.group.as_deref().unwrap_or_default()).map(Owner::Group),
        }
    }
}

fn grace(text: &str) -> Result<u32, String> {
    let seconds = values::duration(text)?;
    u32::try_from(seconds).map_err(|_| format!("grace period '{text}' is too long"))
}

async fn set(fs: &Filesystem, whose: &OwnerArgs, quota: Quota) -> anyhow::Result<ChangedQuota> {
    if quota.hard == Limits::default() && quota.soft == Limits::default() {
        return Err(UsageError::NoLimit.into());
    }
    let owner = whose.find(fs).await?;
    let counted = match owner {
        Owner::Directory(dir) => fs.quota().set_directory(dir, quota).await?,
        _ => {
            fs.quota().update(QuotaChange::Set { owner, quota }).await?;
            0
        }
    };
    wait(fs, owner, |limited| limited, "the quota has not reached every shard yet: check 'forebay fs quota list'")
        .await?;
    Ok(ChangedQuota { owner: name(fs, owner).await?, limits: Some(limits(&quota)), counted: Some(counted) })
}

async fn unset(fs: &Filesystem, whose: &OwnerArgs) -> anyhow::Result<ChangedQuota> {
    let owner = whose.find(fs).await?;
    let name = name(fs, owner).await?;
    if !fs.quota().list().await?.iter().any(|state| state.owner == owner && state.quota.is_some()) {
        return Err(UsageError::NoQuota { owner: name, fs: fs.name().into() }.into());
    }
    match owner {
        Owner::Directory(dir) => drop(fs.quota().unset_directory(dir).await?),
        _ => fs.quota().update(QuotaChange::Unset { owner }).await?,
    }
    wait(fs, owner, |limited| !limited, "the change has not reached every shard yet").await?;
    Ok(ChangedQuota { owner: name, limits: None, counted: None })
}

/// Waits until a quota change has reached every shard.
async fn wait(fs: &Filesystem, owner: Owner, done: fn(bool) -> bool, late: &'static str) -> anyhow::Result<()> {
    let look = async {
        loop {
            let usage = fs.quota().usage(&[owner]).await?;
            if usage.first().is_some_and(|(_, limited)| done(*limited)) {
                return Ok::<_, ClientError>(());
            }
            // Shards get their budgets in rounds, and do not announce them.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(IN_FORCE_WITHIN, look).await.context(late)??;
    Ok(())
}

/// Returns the display name of an owner, as far as this machine knows it.
pub(super) fn account_name(owner: Owner) -> String {
    let or_number = |name: Option<String>, number: u32| name.unwrap_or_else(|| number.to_string());
    match owner {
        Owner::User(uid) => {
            let found = nix::unistd::User::from_uid(uid.into()).ok().flatten();
            format!("user {}", or_number(found.map(|user| user.name), uid))
        }
        Owner::Group(gid) => {
            let found = nix::unistd::Group::from_gid(gid.into()).ok().flatten();
            format!("group {}", or_number(found.map(|group| group.name), gid))
        }
        Owner::Directory(dir) => format!("directory {dir}"),
    }
}

/// Returns the display name of a quota's owner.
async fn name(fs: &Filesystem, owner: Owner) -> anyhow::Result<String> {
    Ok(match owner {
        Owner::User(_) | Owner::Group(_) => account_name(owner),
        Owner::Directory(dir) => match fs.path_of(dir).await {
            Ok(path) => path,
            // The directory has been removed, so its quota can be removed too.
            Err(ClientError::Posix(Errno::NoEntry)) => format!("directory {dir} (gone)"),
            Err(error) => return Err(error.into()),
        },
    })
}

async fn list(fs: &Filesystem, all: bool) -> anyhow::Result<Vec<QuotaUsage>> {
    let quotas = fs.quota().list().await?;
    let owners: Vec<Owner> = quotas.iter().map(|state| state.owner).collect();
    let all_used = fs.quota().usage(&owners).await?;
    let mut rows = Vec::new();
    for (state, (used, limited)) in quotas.iter().zip(all_used) {
        rows.push(usage(name(fs, state.owner).await?, used, Some((*state, limited))));
    }
    if all {
        for (owner, used) in fs.quota().owners().await? {
            if !owners.contains(&owner) {
                rows.push(usage(name(fs, owner).await?, used, None));
            }
        }
    }
    Ok(rows)
}

fn limits(quota: &Quota) -> QuotaLimits {
    QuotaLimits {
        hard_bytes: quota.hard.bytes,
        soft_bytes: quota.soft.bytes,
        hard_files: quota.hard.inodes,
        soft_files: quota.soft.inodes,
        grace_seconds: quota.grace_secs,
    }
}

/// `state` is the owner's quota, and whether that has reached every shard.
fn usage(owner: String, used: Space, state: Option<(QuotaState, bool)>) -> QuotaUsage {
    let over = state.map(|(state, _)| state.over).unwrap_or_default();
    QuotaUsage {
        owner,
        used_bytes: used.bytes,
        saved_bytes: used.saved_bytes,
        used_files: used.inodes,
        limits: state.and_then(|(state, _)| state.quota).as_ref().map(limits),
        in_force: state.is_some_and(|(_, limited)| limited),
        complete: state.is_some_and(|(state, _)| state.is_whole),
        bytes_over_soft_since: over.bytes.map(|at| at.secs),
        files_over_soft_since: over.inodes.map(|at| at.secs),
        is_changing: state.is_some_and(|(state, limited)| state.quota.is_none() || !limited),
    }
}
