//! Sets, shows and clears a filesystem's tiering policy.

use anyhow::Context;
use clap::Args;
use forebay_client::{ClientError, Filesystem};
use forebay_tier::evict::policy::{Policy, REPORT_XATTR, Report, STAGER_DIRECTORIES, Watermarks, XATTR};
use forebay_types::{Cred, Errno, FileKind, limits};
use forebay_wire::meta::XattrWhen;

use super::choose_tier;
use crate::events::Category;
use crate::operations::{Connection, Operation, invalid, values};
use crate::replies::tiers as replies;

/// The default distance between the watermarks, in percent.
const BAND: u8 = 10;

/// The value of `--high never`.
const NEVER: u8 = u8::MAX;

/// Set the policy. It replaces the previous one entirely.
#[derive(Args)]
pub struct Set {
    /// The filesystem.
    pub fs: String,
    /// Evict files that have been neither read nor changed for this long, such as 7d [default: never].
    #[arg(long, value_name = "TIME", value_parser = age_s)]
    pub move_after: Option<u64>,
    /// Move files that have been unused for this long to the warm drives, such as 2d. Above --high, the coldest files
    /// then move there too [default: never].
    #[arg(long, value_name = "TIME", value_parser = age_s)]
    pub warm_after: Option<u64>,
    /// Keep smaller files hot.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub min_size: Option<u64>,
    /// Evict the coldest files when the drives are fuller than this, or never.
    #[arg(long, value_name = "PERCENT", value_parser = high, default_value = "90%")]
    pub high: u8,
    /// Stop when the drives are this full [default: 10 points below --high].
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub low: Option<u8>,
    /// Evict only below this directory, from the filesystem's root. May be repeated [default: everywhere].
    #[arg(long, value_name = "PATH")]
    pub path: Vec<String>,
    /// The tier for data that has no cold copy yet [default: the only attached tier].
    #[arg(long)]
    pub tier: Option<String>,
}

impl Operation for Set {
    type Reply = Option<replies::Policy>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        after(connection, &self.fs, async |fs| set(fs, self).await).await
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

/// Show the policy, and what it did last.
#[derive(Args)]
pub struct Show {
    /// The filesystem.
    pub fs: String,
}

impl Operation for Show {
    type Reply = Option<replies::Policy>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        connection.with_filesystem(&self.fs, describe).await
    }
}

/// Remove the policy. Evicted data stays cold until it is read or recalled.
#[derive(Args)]
pub struct Clear {
    /// The filesystem.
    pub fs: String,
}

impl Operation for Clear {
    type Reply = Option<replies::Policy>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let clear = async |fs: &Filesystem| {
            remove(fs, XATTR).await?;
            Ok(remove(fs, REPORT_XATTR).await?)
        };
        after(connection, &self.fs, clear).await
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

/// Makes a change, flushes it, and returns the policy that the filesystem then has.
async fn after(
    connection: &Connection,
    name: &str,
    change: impl AsyncFnOnce(&Filesystem) -> anyhow::Result<()>,
) -> anyhow::Result<Option<replies::Policy>> {
    let work = async |fs: &Filesystem| {
        change(fs).await?;
        fs.sync_all().await?;
        describe(fs).await
    };
    connection.with_filesystem(name, work).await
}

pub(crate) fn age_s(text: &str) -> Result<u64, String> {
    match values::duration(text)? {
        0 => Err("files would be evicted while they are being made: give at least 1s".to_owned()),
        seconds => Ok(seconds),
    }
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.trim_suffix('%').trim().parse::<u8>().ok();
    number.filter(|percent| *percent < 100).ok_or_else(|| "give a whole percentage below 100%, such as 80%".to_owned())
}

fn high(text: &str) -> Result<u8, String> {
    if text == "never" { Ok(NEVER) } else { percent(text).map_err(|remedy| format!("{remedy}, or never")) }
}

fn watermarks(wanted: &Set) -> Result<Option<Watermarks>, String> {
    match (wanted.high, wanted.low) {
        (NEVER, Some(_)) => Err("--low has no effect with --high never: leave out one of them".to_owned()),
        (NEVER, None) if wanted.move_after.or(wanted.warm_after).is_none() => {
            Err("this policy would never evict anything: give --move-after, or a percentage for --high".to_owned())
        }
        (NEVER, None) => Ok(None),
        (high_percent, low) => match low.unwrap_or(high_percent.saturating_sub(BAND)) {
            low_percent if low_percent < high_percent => Ok(Some(Watermarks { high_percent, low_percent })),
            low => Err(format!("--low {low}% is not below --high {high_percent}%: raise --high or lower --low")),
        },
    }
}

/// Returns the paths as `/a/b`, without those that another one covers. No path stands for the whole filesystem.
fn normalize(paths: &[String]) -> Result<Vec<String>, String> {
    let mut all: Vec<Vec<&str>> = Vec::new();
    for path in paths {
        let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty() && *name != ".").collect();
        if path.is_empty() || names.contains(&"..") {
            return Err(format!("--path '{path}' is empty or has '..': give the path from the filesystem's root"));
        }
        if names.first().is_some_and(|first| STAGER_DIRECTORIES.contains(first)) {
            return Err(format!("--path '{path}' holds jobs or datasets, which the stager manages: give another"));
        }
        all.push(names);
    }
    all.sort();
    all.dedup_by(|below, above| below.starts_with(above));
    Ok(all.iter().filter(|names| !names.is_empty()).map(|names| format!("/{}", names.join("/"))).collect())
}

/// Gives a filesystem that has just got its first tier the policy of its group, if that has one and it has none.
pub(super) async fn set_default(
    connection: &Connection,
    cluster: &forebay_client::Cluster,
    name: &str,
) -> anyhow::Result<()> {
    let policy = crate::operations::access::policy(cluster).await?;
    let found = policy.filesystem_named(name).filter(|fs| fs.tiers.len() == 1);
    let Some(seconds) = found.and_then(|fs| policy.group_of(fs)?.defaults.move_after_s) else { return Ok(()) };
    let (fs, move_after) = (connection.filesystem(name).await?, Some(seconds));
    let wanted = Set {
        fs: name.into(),
        move_after,
        warm_after: None,
        min_size: None,
        high: NEVER,
        low: None,
        path: Vec::new(),
        tier: None,
    };
    let result = async { if get(&fs, XATTR).await?.is_none() { set(&fs, &wanted).await } else { Ok(()) } }.await;
    fs.unmount().await?;
    result
}

async fn set(fs: &Filesystem, wanted: &Set) -> anyhow::Result<()> {
    let map = fs.cluster().current_map().await?;
    if let Some(warm_after) = wanted.warm_after {
        if !map.has_warm_drives() {
            return Err(invalid(
                "--warm-after needs warm drives: add them with 'forebay cluster drive add --class warm'".to_owned(),
            ));
        }
        if wanted.move_after.is_some_and(|move_after| move_after <= warm_after) {
            return Err(invalid(
                "files would be evicted before they are warm: make --move-after longer than --warm-after".to_owned(),
            ));
        }
    }
    let is_warm_only = wanted.warm_after.is_some()
        && wanted.move_after.is_none()
        && wanted.tier.is_none()
        && map.tiers.iter().all(|tier| tier.fs != fs.id());
    let policy = Policy {
        watermarks: watermarks(wanted).map_err(invalid)?,
        paths: normalize(&wanted.path).map_err(invalid)?,
        tier: (!is_warm_only).then(|| choose_tier(&map, fs, wanted.tier.as_deref())).transpose()?,
        warm_after_s: wanted.warm_after,
        move_after_s: wanted.move_after,
        min_size_bytes: wanted.min_size.unwrap_or(0),
    };
    let value = serde_json::to_vec(&policy)?;
    if value.len() > limits::XATTR_VALUE_MAX {
        return Err(invalid("the paths take more than 64 KiB: give a directory above them instead".to_owned()));
    }
    for path in &policy.paths {
        match fs.resolve(&Cred::ROOT, path).await {
            Ok(attr) if attr.kind == FileKind::Directory => {}
            Ok(_) | Err(ClientError::Posix(Errno::NoEntry | Errno::NotDirectory)) => {
                let remedy = "give a directory by its path from the filesystem's root, without the mount point";
                return Err(invalid(format!(
                    "--path '{path}' is no directory of filesystem '{}': {remedy}",
                    fs.name()
                )));
            }
            Err(error) => return Err(error).with_context(|| path.clone()),
        }
    }
    remove(fs, REPORT_XATTR).await?;
    Ok(fs.setxattr(&Cred::ROOT, fs.root(), XATTR.as_bytes(), &value, XattrWhen::Always).await?)
}

async fn remove(fs: &Filesystem, name: &str) -> Result<(), ClientError> {
    match fs.removexattr(&Cred::ROOT, fs.root(), name.as_bytes()).await {
        Err(ClientError::Posix(Errno::NoData)) => Ok(()),
        removed => removed,
    }
}

async fn get(fs: &Filesystem, name: &str) -> Result<Option<Vec<u8>>, ClientError> {
    match fs.getxattr(&Cred::ROOT, fs.root(), name.as_bytes()).await {
        Err(ClientError::Posix(Errno::NoData)) => Ok(None),
        value => Ok(Some(value?.to_vec())),
    }
}

/// Returns the stored policy.
async fn describe(fs: &Filesystem) -> anyhow::Result<Option<replies::Policy>> {
    let Some(stored) = get(fs, XATTR).await? else {
        return Ok(None);
    };
    let unreadable = "the stored policy is unreadable and has no effect: set it again";
    let policy: Policy = serde_json::from_slice(&stored).context(unreadable)?;
    let report = get(fs, REPORT_XATTR).await?.and_then(|stored| serde_json::from_slice::<Report>(&stored).ok());
    let map = fs.cluster().current_map().await?;
    let tier = map.tiers.iter().find(|tier| Some(tier.id) == policy.tier).map(|tier| tier.name.clone());
    Ok(Some(replies::Policy {
        tier,
        move_after_s: policy.move_after_s,
        warm_after_s: policy.warm_after_s,
        min_size_bytes: policy.min_size_bytes,
        high_percent: policy.watermarks.map(|marks| marks.high_percent),
        low_percent: policy.watermarks.map(|marks| marks.low_percent),
        paths: policy.paths,
        last_pass: report.map(|Report { time_s, files, bytes, warm_files, warm_bytes, error }| replies::PolicyPass {
            time_s,
            files,
            bytes,
            warm_files,
            warm_bytes,
            error,
        }),
    }))
}

#[cfg(test)]
#[path = "policy_tests.rs"]
mod tests;
