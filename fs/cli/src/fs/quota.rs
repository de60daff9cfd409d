//! `forebay fs quota`: manages the quotas of users, groups, jobs and directories.

use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use forebay_admin::replies::filesystems::{ChangedQuota, QuotaLimits, QuotaUsage};
use forebay_client::{ClientError, Filesystem};
use forebay_directive::{parse_duration_s, parse_size_bytes};
use forebay_stager::fs::JOBS;
use forebay_types::{Cred, DEFAULT_GRACE_SECS, Errno, InodeId, Limits, Owner, Quota, Space};
use forebay_wire::meta::{QuotaChange, QuotaState};
use forebay_wire::stager::{QuotaStatus, StagerReply, StagerRequest};

use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, bytes, table};

/// How long to wait for a quota change to reach every shard.
const IN_FORCE_WITHIN: Duration = Duration::from_secs(20);
/// Polling interval during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Subcommand)]
pub enum Command {
    /// Set the quota of a user, group, job or directory. Limits that you omit are removed.
    Set {
        /// The filesystem.
        fs: String,
        #[command(flatten)]
        whose: OwnerArgs,
        /// Hard limit on bytes, such as 50TiB. Writes beyond it fail with EDQUOT.
        #[arg(long, value_name = "SIZE", value_parser = size)]
        hard_limit: Option<u64>,
        /// Soft limit on bytes, which may be exceeded during the grace period.
        #[arg(long, value_name = "SIZE", value_parser = size)]
        soft_limit: Option<u64>,
        /// Hard limit on inodes (files, directories and others).
        #[arg(long, value_name = "N")]
        hard_files: Option<u64>,
        /// Soft limit on inodes, which may be exceeded during the grace period.
        #[arg(long, value_name = "N")]
        soft_files: Option<u64>,
        /// How long a soft limit may be exceeded, such as 12h or 7d.
        #[arg(long, value_name = "TIME", value_parser = grace, default_value = "7d")]
        grace: u32,
    },
    /// Remove a quota.
    Unset {
        /// The filesystem.
        fs: String,
        #[command(flatten)]
        whose: OwnerArgs,
    },
    /// List quotas and their usage. Without the cluster key: your own and those of your groups.
    List {
        /// The filesystem.
        fs: String,
        /// Include owners that have no quota.
        #[arg(long)]
        all: bool,
    },
}

/// The owner of a quota.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct OwnerArgs {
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

fn size(text: &str) -> Result<u64, String> {
    parse_size_bytes(text).map_err(|error| error.to_string())
}

fn grace(text: &str) -> Result<u32, String> {
    let seconds = parse_duration_s(text).map_err(|error| error.to_string())?;
    u32::try_from(seconds).map_err(|_| format!("grace period '{text}' is too long"))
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
        if let Some(user) = &self.user {
            let uid = |name: &str| nix::unistd::User::from_name(name).map(|found| found.map(|user| user.uid.as_raw()));
            return number("user", user, uid).map(Owner::User);
        }
        let group = self.group.as_deref().unwrap_or_default();
        let gid = |name: &str| nix::unistd::Group::from_name(name).map(|found| found.map(|group| group.gid.as_raw()));
        number("group", group, gid).map(Owner::Group)
    }
}

/// Resolves a user or group, given as a number or as a name on this machine, to its id.
pub(crate) fn number(
    what: &'static str,
    given: &str,
    find: impl FnOnce(&str) -> nix::Result<Option<u32>>,
) -> anyhow::Result<u32> {
    if let Ok(number) = given.parse() {
        return Ok(number);
    }
    let found = find(given).with_context(|| format!("look up {what} {given}"))?;
    Ok(found.ok_or_else(|| UsageError::Unknown { what, name: given.into() })?)
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let (Command::Set { fs: name, .. } | Command::Unset { fs: name, .. } | Command::List { fs: name, .. }) = &command;
    if matches!(command, Command::List { .. })
        && let Some(StagerReply::Quota(own)) = connection.ask_without_key(name, StagerRequest::Quota)?
    {
        let row = |QuotaStatus { owner, used, state, in_force }: QuotaStatus| Row {
            name: account_name(owner),
            used,
            state: state.map(|state| (state, in_force)),
        };
        show(&own.into_iter().map(row).collect::<Vec<_>>(), output);
        return Ok(());
    }
    let fs = connection.filesystem(name).await?;
    let done = match &command {
        Command::Set { whose, hard_limit, soft_limit, hard_files, soft_files, grace, .. } => {
            let hard = Limits { bytes: *hard_limit, inodes: *hard_files };
            let soft = Limits { bytes: *soft_limit, inodes: *soft_files };
            set(&fs, whose, Quota { hard, soft, grace_secs: *grace }, output).await
        }
        Command::Unset { whose, .. } => unset(&fs, whose, output).await,
        Command::List { all, .. } => list(&fs, *all, output).await,
    };
    fs.abandon().await;
    done
}

async fn set(fs: &Filesystem, whose: &OwnerArgs, quota: Quota, output: &Output) -> anyhow::Result<()> {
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
    let name = name(fs, owner).await?;
    output.print_line(
        &ChangedQuota { owner: name.clone(), limits: Some(limits(&quota)), counted: Some(counted) },
        || match owner {
            Owner::Directory(_) => format!("{name} is limited; {counted} files and directories count for it"),
            _ => format!("{name} is limited"),
        },
    );
    Ok(())
}

async fn unset(fs: &Filesystem, whose: &OwnerArgs, output: &Output) -> anyhow::Result<()> {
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
    output.print_line(&ChangedQuota { owner: name.clone(), limits: None, counted: None }, || {
        format!("removed the quota of {name}")
    });
    Ok(())
}

/// Waits until a quota change has reached every shard.
async fn wait(fs: &Filesystem, owner: Owner, done: fn(bool) -> bool, late: &'static str) -> anyhow::Result<()> {
    let look = async {
        loop {
            let usage = fs.quota().usage(&[owner]).await?;
            if usage.first().is_some_and(|(_, limited)| done(*limited)) {
                return Ok::<_, ClientError>(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(IN_FORCE_WITHIN, look).await.context(late)??;
    Ok(())
}

/// Returns the display name of an owner, as far as this machine knows it.
fn account_name(owner: Owner) -> String {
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

async fn list(fs: &Filesystem, all: bool, output: &Output) -> anyhow::Result<()> {
    let quotas = fs.quota().list().await?;
    let owners: Vec<Owner> = quotas.iter().map(|state| state.owner).collect();
    let usage = fs.quota().usage(&owners).await?;
    let mut rows = Vec::new();
    for (state, (used, limited)) in quotas.iter().zip(usage) {
        rows.push(Row { name: name(fs, state.owner).await?, used, state: Some((*state, limited)) });
    }
    if all {
        for (owner, used) in fs.quota().owners().await? {
            if !owners.contains(&owner) {
                rows.push(Row { name: name(fs, owner).await?, used, state: None });
            }
        }
    }
    show(&rows, output);
    Ok(())
}

fn show(rows: &[Row], output: &Output) {
    let value: Vec<_> = rows.iter().map(Row::reply).collect();
    output.print(&value, || {
        if rows.is_empty() {
            return "no limits yet: set one with 'forebay fs quota set'".into();
        }
        let heading =
            ["OWNER", "USED", "SAVED", "SOFT", "HARD", "FILES", "SOFT", "HARD", ""].map(str::to_owned).to_vec();
        table(&std::iter::once(heading).chain(rows.iter().map(Row::cells)).collect::<Vec<_>>())
    });
}

struct Row {
    name: String,
    used: Space,
    /// The quota, and whether it has reached every shard.
    state: Option<(QuotaState, bool)>,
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

impl Row {
    fn quota(&self) -> Option<Quota> {
        self.state.and_then(|(state, _)| state.quota)
    }

    /// The status note for the table's last column.
    fn remark(&self) -> &'static str {
        match &self.state {
            None => "",
            Some((state, limited)) if state.quota.is_none() || !limited => "changing",
            Some((state, _)) if !state.is_whole => "incomplete: set it again",
            Some((state, _)) if state.over.bytes.is_some() || state.over.inodes.is_some() => "over its soft limit",
            Some(_) => "",
        }
    }

    fn reply(&self) -> QuotaUsage {
        let over = self.state.map(|(state, _)| state.over).unwrap_or_default();
        QuotaUsage {
            owner: self.name.clone(),
            used_bytes: self.used.bytes,
            saved_bytes: self.used.saved_bytes,
            used_files: self.used.inodes,
            limits: self.quota().as_ref().map(limits),
            in_force: self.state.is_some_and(|(_, limited)| limited),
            complete: self.state.is_some_and(|(state, _)| state.is_whole),
            bytes_over_soft_since: over.bytes.map(|at| at.secs),
            files_over_soft_since: over.inodes.map(|at| at.secs),
        }
    }

    fn cells(&self) -> Vec<String> {
        let quota = self.quota().unwrap_or(Quota { grace_secs: DEFAULT_GRACE_SECS, ..Quota::default() });
        let size = |limit: Option<u64>| limit.map_or_else(|| "-".into(), bytes);
        let count = |limit: Option<u64>| limit.map_or_else(|| "-".into(), |n| n.to_string());
        vec![
            self.name.clone(),
            bytes(self.used.bytes),
            bytes(self.used.saved_bytes),
            size(quota.soft.bytes),
            size(quota.hard.bytes),
            self.used.inodes.to_string(),
            count(quota.soft.inodes),
            count(quota.hard.inodes),
            self.remark().into(),
        ]
    }
}
