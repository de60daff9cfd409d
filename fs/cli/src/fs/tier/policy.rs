//! `forebay fs tier policy`: sets, shows and clears a filesystem's tiering policy.

use anyhow::Context;
use clap::{Args, Subcommand};
use forebay_admin::replies::tiers as replies;
use forebay_client::{ClientError, Filesystem, wall_clock};
use forebay_directive::{parse_duration_s, parse_size_bytes, print_duration, print_size};
use forebay_tier::evict::policy::{Policy, REPORT_XATTR, Report, STAGER_DIRECTORIES, Watermarks, XATTR};
use forebay_types::{Cred, Errno, FileKind, limits};
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::TierError;

use crate::connect::Connection;
use crate::fs::choose_tier;
use crate::output::{Output, bytes, table};

/// The default distance between the watermarks, in percent.
const BAND: u8 = 10;

#[derive(Subcommand)]
pub enum Command {
    /// Set the policy. It replaces the previous one entirely.
    Set(Wanted),
    /// Show the policy, and what it did last.
    Show {
        /// The filesystem.
        fs: String,
    },
    /// Remove the policy. Evicted data stays cold until it is read or recalled.
    Clear {
        /// The filesystem.
        fs: String,
    },
}

#[derive(Args)]
pub struct Wanted {
    /// The filesystem.
    fs: String,
    /// Evict files that have been neither read nor changed for this long, such as 7d [default: never].
    #[arg(long, value_name = "TIME", value_parser = age_s)]
    move_after: Option<u64>,
    /// Keep smaller files hot.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    min_size: Option<u64>,
    /// Evict the coldest files when the drives are fuller than this, or never.
    #[arg(long, value_name = "PERCENT", value_parser = high, default_value = "90%")]
    high: u8,
    /// Stop when the drives are this full [default: 10 points below --high].
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    low: Option<u8>,
    /// Evict only below this directory, from the filesystem's root. May be repeated [default: everywhere].
    #[arg(long, value_name = "PATH")]
    path: Vec<String>,
    /// The tier for data that has no cold copy yet [default: the only attached tier].
    #[arg(long)]
    tier: Option<String>,
}

/// The value of `--high never`.
const NEVER: u8 = u8::MAX;

pub fn age_s(text: &str) -> Result<u64, String> {
    match parse_duration_s(text).map_err(|error| error.to_string())? {
        0 => Err("files would be evicted while they are being made: give at least 1s".to_owned()),
        seconds => Ok(seconds),
    }
}

fn size(text: &str) -> Result<u64, String> {
    parse_size_bytes(text).map_err(|error| error.to_string())
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.strip_suffix('%').unwrap_or(text).trim().parse::<u8>().ok();
    number.filter(|percent| *percent < 100).ok_or_else(|| "give a whole percentage below 100%, such as 80%".to_owned())
}

fn high(text: &str) -> Result<u8, String> {
    if text == "never" { Ok(NEVER) } else { percent(text).map_err(|remedy| format!("{remedy}, or never")) }
}

fn invalid(reason: String) -> anyhow::Error {
    ClientError::Tier(TierError::Invalid { reason }).into()
}

fn watermarks(wanted: &Wanted) -> Result<Option<Watermarks>, String> {
    match (wanted.high, wanted.low) {
        (NEVER, Some(_)) => Err("--low has no effect with --high never: leave out one of them".to_owned()),
        (NEVER, None) if wanted.move_after.is_none() => {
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

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let (Command::Set(Wanted { fs, .. }) | Command::Show { fs } | Command::Clear { fs }) = &command;
    let fs = connection.filesystem(fs).await?;
    let shown = async {
        match &command {
            Command::Set(wanted) => set(&fs, wanted).await?,
            Command::Show { .. } => {}
            Command::Clear { .. } => {
                remove(&fs, XATTR).await?;
                remove(&fs, REPORT_XATTR).await?;
            }
        }
        describe(&fs).await
    };
    let shown = shown.await;
    let flushed = fs.unmount().await;
    let (value, text) = shown?;
    flushed?;
    output.print(&value, || text);
    Ok(())
}

/// Gives a filesystem that has just got its first tier the policy of its group, if that has one and it has none.
pub async fn set_default(connection: &Connection, cluster: &forebay_client::Cluster, name: &str) -> anyhow::Result<()> {
    let policy = crate::access::policy(cluster).await?;
    let found = policy.filesystem_named(name).filter(|fs| fs.tiers.len() == 1);
    let Some(seconds) = found.and_then(|fs| policy.group_of(fs)?.defaults.move_after_s) else { return Ok(()) };
    let (fs, move_after) = (connection.filesystem(name).await?, Some(seconds));
    let wanted =
        Wanted { fs: name.into(), move_after, min_size: None, high: NEVER, low: None, path: Vec::new(), tier: None };
    let result = async { if get(&fs, XATTR).await?.is_none() { set(&fs, &wanted).await } else { Ok(()) } }.await;
    fs.unmount().await?;
    result
}

async fn set(fs: &Filesystem, wanted: &Wanted) -> anyhow::Result<()> {
    fs.cluster().require_level(forebay_wire::level::Level::TWO, "a tiering policy").await?;
    let policy = Policy {
        watermarks: watermarks(wanted).map_err(invalid)?,
        paths: normalize(&wanted.path).map_err(invalid)?,
        tier: choose_tier(&*fs.cluster().current_map().await?, fs, wanted.tier.as_deref())?,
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

/// Returns the stored policy as a reply and as text.
async fn describe(fs: &Filesystem) -> anyhow::Result<(Option<replies::Policy>, String)> {
    let Some(stored) = get(fs, XATTR).await? else {
        return Ok((None, format!("filesystem '{}' has no tiering policy", fs.name())));
    };
    let unreadable = "the stored policy is unreadable and has no effect: set it again";
    let policy: Policy = serde_json::from_slice(&stored).context(unreadable)?;
    let report = get(fs, REPORT_XATTR).await?.and_then(|stored| serde_json::from_slice::<Report>(&stored).ok());
    let map = fs.cluster().current_map().await?;
    let tier = map.tiers.iter().find(|tier| tier.id == policy.tier).map(|tier| tier.name.clone());
    let value = replies::Policy {
        tier: tier.clone(),
        move_after_s: policy.move_after_s,
        min_size_bytes: policy.min_size_bytes,
        high_percent: policy.watermarks.map(|marks| marks.high_percent),
        low_percent: policy.watermarks.map(|marks| marks.low_percent),
        paths: policy.paths.clone(),
        last_pass: report.clone().map(|Report { time_s, files, bytes, error }| replies::PolicyPass {
            time_s,
            files,
            bytes,
            error,
        }),
    };
    let never = || "never".to_owned();
    let mut rows = vec![
        ("tier", tier.unwrap_or_else(|| "(detached, so nothing is evicted)".to_owned())),
        ("move-after", policy.move_after_s.map_or_else(never, print_duration)),
        ("min-size", print_size(policy.min_size_bytes)),
        ("high", policy.watermarks.map_or_else(never, |marks| format!("{}%", marks.high_percent))),
    ];
    rows.extend(policy.watermarks.map(|marks| ("low", format!("{}%", marks.low_percent))));
    rows.extend(policy.paths.is_empty().then(|| ("path", "/".to_owned())));
    rows.extend(policy.paths.iter().map(|path| ("path", path.escape_debug().to_string())));
    if let Some(Report { time_s, files, bytes: evicted, error }) = report {
        let ago_s = wall_clock().secs.saturating_sub(time_s).max(0) as u64;
        let ago = print_duration(if ago_s < 120 { ago_s } else { ago_s / 60 * 60 });
        rows.push(("last pass", format!("evicted {files} files, {}, {ago} ago", bytes(evicted))));
        rows.extend(error.map(|error| ("error", error.replace(char::is_control, "?"))));
    }
    let rows: Vec<_> = rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect();
    Ok((Some(value), table(&rows)))
}

#[cfg(test)]
#[path = "policy_tests.rs"]
mod tests;
