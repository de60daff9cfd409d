//! `forebay fs`: manages filesystems and moves data between tiers.

mod clone;
mod collect;
mod delete;
mod download;
pub(crate) mod export;
mod location;
pub(crate) mod quota;
mod rewrap;
pub(crate) mod settings;
mod show;
mod snapshot;
mod snapshot_schedule;
pub(crate) mod snapshot_tiers;
pub(crate) mod snapshot_wait;
pub(crate) mod tier;
mod upload;

use anyhow::Context;
use clap::{Args, Subcommand};
use forebay_admin::replies::access::Owner;
use forebay_admin::replies::filesystems::ListedFilesystem;
use forebay_admin::replies::tiers::Moved;
use forebay_admin::status::Usage;
use forebay_client::{Cluster, Filesystem};
use forebay_types::{ByteRange, Compression, Cred, FileKind, InodeId, LifetimeClass, TierId};
use forebay_wire::access::{ROOT, RuleOwner};
use forebay_wire::map::{ClusterMap, FsEntry, TierEntry};
use forebay_wire::meta::SetAttr;
use forebay_wire::meta::dedup::DedupMode;
use forebay_wire::tier::TaskSpec;

use self::export::Patterns;
use self::tier::policy;
use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    /// Create a filesystem.
    Create {
        /// Its name.
        name: String,
        /// Compression of its data: none, lz4 or zstd [default: that of its group, or lz4].
        #[arg(long, value_name = "HOW")]
        compression: Option<Compression>,
        #[command(flatten)]
        new: settings::New,
    },
    /// Change a filesystem's settings.
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Update {
        /// Its name.
        name: String,
        /// Compression of data written from now on: none, lz4 or zstd.
        #[arg(long, value_name = "HOW", group = "change")]
        compression: Option<Compression>,
        /// Limit on its hot data, such as 10TiB, or none. It cannot be less than the hot data that it has.
        #[arg(long, value_name = "SIZE", group = "change", value_parser = settings::parse_capacity)]
        capacity: Option<settings::Capacity>,
        /// Which writes share equal blocks from now on: off, user or filesystem. With filesystem, a user can confirm a
        /// guess at another user's data.
        #[arg(long, value_name = "SCOPE", group = "change")]
        dedup: Option<DedupMode>,
    },
    /// Delete a filesystem and all its files. It must not be mounted.
    Delete(delete::Arguments),
    /// List filesystems, with their hot and cold bytes.
    List,
    /// Show a filesystem's usage, free space and cold tiers.
    Show {
        /// Its name.
        name: String,
    },
    /// Manage the export rules, which say what credentials may use a filesystem.
    #[command(subcommand)]
    Access(crate::access::rules::Command),
    /// Manage groups of filesystems, which share export rules and defaults.
    #[command(subcommand)]
    Group(crate::access::group::Command),
    /// Wrap the keys of encrypted filesystems with the current master key. No data is rewritten.
    Rewrap {
        /// The filesystems [default: all encrypted ones].
        names: Vec<String>,
    },
    /// Manage snapshots and their schedules.
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Create a writable filesystem that shares the data of a snapshot.
    Clone(clone::Arguments),
    /// Create a filesystem from an uploaded snapshot. Data is recalled when it is first read.
    Download(download::Arguments),
    /// Manage cold tiers and the tiering policy.
    #[command(subcommand)]
    Tier(TierCommand),
    /// Manage quotas for users, groups, directories and jobs.
    #[command(subcommand)]
    Quota(quota::Command),
    /// Create a file for each object below a URL of an attached tier. Data is recalled when it is first read.
    Import {
        /// The filesystem.
        fs: String,
        /// What to import, as in s3://bucket/prefix/ or file:///dir/.
        url: String,
        /// The directory to import into; it is created if it does not exist.
        path: String,
        /// Make the files' data immutable, like staged job inputs. Nodes can then read them by passthrough.
        #[arg(long)]
        sealed: bool,
        #[command(flatten)]
        patterns: Patterns,
    },
    /// Copy files to a URL of an attached tier, under their own names, with a manifest and a marker.
    Export(export::Arguments),
    /// Copy data from the cold tier to the drives.
    Recall(Target),
    /// Make sure data is in a cold tier, then free its hot copy.
    Evict(Eviction),
}

#[derive(Subcommand)]
pub enum TierCommand {
    #[command(flatten)]
    Store(tier::Command),
    /// Evict unused data automatically.
    #[command(subcommand)]
    Policy(policy::Command),
    /// The same as 'forebay fs recall'.
    Fetch(Target),
    /// The same as 'forebay fs evict'.
    Release(Eviction),
    /// Delete the evicted objects that no file references. This also happens in the background.
    Collect(collect::Arguments),
    /// Show whether files on a mount are hot or cold. Needs no cluster key.
    Location(location::Arguments),
}

#[derive(Args)]
pub struct Target {
    /// The filesystem.
    fs: String,
    /// A file, or a directory and everything below it.
    path: String,
    /// Only this byte range of a file, from A up to but excluding B.
    #[arg(long, value_name = "A-B", value_parser = parse_range)]
    range: Option<ByteRange>,
}

#[derive(Args)]
pub struct Eviction {
    #[command(flatten)]
    target: Target,
    /// The tier for data that has no cold copy yet [default: the only attached tier].
    #[arg(long)]
    tier: Option<String>,
}

fn parse_range(text: &str) -> Result<ByteRange, String> {
    let bad = || format!("'{text}' is not a range of bytes: write A-B, as in 0-1048576");
    let (start, end) = text.split_once('-').ok_or_else(bad)?;
    let (start, end) = (start.trim().parse().map_err(|_| bad())?, end.trim().parse().map_err(|_| bad())?);
    if start < end { Ok(ByteRange::between(start, end)) } else { Err(bad()) }
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Create { name, compression, new } => {
            settings::create(connection, name, (compression, new), output).await
        }
        Command::Update { name, compression, capacity, dedup } => {
            settings::update(connection, name, (compression, capacity, dedup), output).await
        }
        Command::Delete(arguments) => delete::run(connection, arguments, output).await,
        Command::Show { name } => show::run(connection, &name, output).await,
        Command::Access(command) => crate::access::rules::run(connection, RuleOwner::Filesystem, command, output).await,
        Command::Group(command) => crate::access::group::run(connection, command, output).await,
        Command::Rewrap { names } => rewrap::run(connection, names, output).await,
        Command::Snapshot(command) => snapshot::run(connection, command, output).await,
        Command::Clone(arguments) => clone::run(connection, arguments, output).await,
        Command::Download(arguments) => download::run(connection, arguments, output).await,
        Command::List => list(connection, output).await,
        Command::Tier(TierCommand::Store(command)) => tier::run(connection, command, output).await,
        Command::Tier(TierCommand::Policy(command)) => policy::run(connection, command, output).await,
        Command::Tier(TierCommand::Collect(arguments)) => collect::run(connection, arguments, output).await,
        Command::Tier(TierCommand::Location(arguments)) => location::run(&arguments, output),
        Command::Quota(command) => quota::run(connection, command, output).await,
        Command::Import { fs, url, path, sealed, patterns } => {
            import(&connection.filesystem(&fs).await?, &url, &path, sealed, &patterns, output).await
        }
        Command::Export(arguments) => export::run(connection, arguments, output).await,
        Command::Recall(target) | Command::Tier(TierCommand::Fetch(target)) => {
            let Target { fs, path, range } = target;
            let fs = connection.filesystem(&fs).await?;
            let root = or_abandon(&fs, find(&fs, &path).await).await?;
            run_task(&fs, TaskSpec::Recall { fs: fs.id(), root, range }, "recalled", output).await
        }
        Command::Evict(eviction) | Command::Tier(TierCommand::Release(eviction)) => {
            let Eviction { target: Target { fs, path, range }, tier } = eviction;
            let fs = connection.filesystem(&fs).await?;
            let root = or_abandon(&fs, find(&fs, &path).await).await?;
            let tier = or_abandon(&fs, choose_tier(&*fs.cluster().current_map().await?, &fs, tier.as_deref())).await?;
            run_task(&fs, TaskSpec::Evict { fs: fs.id(), root, range, tier }, "evicted", output).await
        }
    }
}

/// Ends the session on an error. Until it expires, it would make a deletion or restore fail.
async fn or_abandon<T>(fs: &Filesystem, result: anyhow::Result<T>) -> anyhow::Result<T> {
    if result.is_err() {
        fs.abandon().await;
    }
    result
}

/// Resolves a path to its inode. An error includes the path.
pub(crate) async fn find(fs: &Filesystem, path: &str) -> anyhow::Result<InodeId> {
    let found = fs.resolve(&Cred::ROOT, path).await;
    Ok(found.with_context(|| format!("{path} in filesystem '{}'", fs.name()))?.ino)
}

async fn list(connection: &Connection, output: &Output) -> anyhow::Result<()> {
    let cluster = connection.cluster()?;
    let (policy, map) = (crate::access::visible_policy(&cluster).await?, cluster.map().await?);
    let has_owners = policy
        .filesystems
        .iter()
        .any(|fs| fs.ownership.organization != ROOT || fs.ownership.group.is_some() || !fs.keys.is_empty());
    let mut all: Vec<(&FsEntry, Usage)> = Vec::new();
    for entry in &map.filesystems {
        if entry.is_being_deleted() || entry.is_being_restored() {
            all.push((entry, Usage::default()));
            continue;
        }
        let fs = connection.filesystem(&entry.name).await?;
        let usage = Usage::of(&fs).await;
        fs.abandon().await;
        all.push((entry, usage?));
    }
    let value = all.iter().map(|(entry, usage)| ListedFilesystem {
        id: entry.id.0,
        name: entry.name.clone(),
        compression: entry.compression.to_string(),
        usage: *usage,
        deleting: entry.is_being_deleted(),
        restoring: entry.is_being_restored(),
        owner: Owner::of(&policy, entry.id),
    });
    output.print(&value.collect::<Vec<_>>(), || {
        if all.is_empty() {
            return "no filesystem yet: create one with 'forebay fs create NAME'".into();
        }
        let mut heading =
            ["NAME", "USED", "SAVED", "FILES", "COMPRESSION", "HOT", "COLD", "CAPACITY"].map(str::to_owned).to_vec();
        let has_dedup = all.iter().any(|(_, usage)| usage.dedup != DedupMode::Off || usage.deduplicated_bytes > 0);
        heading.extend(["DEDUP", "DEDUPLICATED"].map(str::to_owned).into_iter().filter(|_| has_dedup));
        heading.extend(["ORG", "GROUP", "ENCRYPTED"].map(str::to_owned).into_iter().filter(|_| has_owners));
        let rows = all.iter().map(|(entry, usage)| {
            let (used, saved, files) =
                (bytes(usage.used_bytes), bytes(usage.saved_bytes), usage.used_files.to_string());
            let (hot, cold) = (bytes(usage.hot_bytes), bytes(usage.cold_bytes));
            let capacity = usage.capacity_bytes.map_or("-".into(), bytes);
            let mut row =
                vec![entry.name.clone(), used, saved, files, entry.compression.to_string(), hot, cold, capacity];
            row.extend([usage.dedup.to_string(), bytes(usage.deduplicated_bytes)].into_iter().filter(|_| has_dedup));
            let Owner { organization, group, encrypted } = Owner::of(&policy, entry.id);
            let more = [organization, group, encrypted.map(|is_it| if is_it { "yes" } else { "no" }.to_owned())];
            row.extend(more.map(|cell| cell.unwrap_or("-".into())).into_iter().filter(|_| has_owners));
            row
        });
        table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
    });
    Ok(())
}

/// Returns the filesystem's tier called `name`, or its only tier if no name is given.
pub(crate) fn choose_tier(map: &ClusterMap, fs: &Filesystem, name: Option<&str>) -> anyhow::Result<TierId> {
    let all: Vec<&TierEntry> = map.tiers.iter().filter(|tier| tier.fs == fs.id()).collect();
    let names = || all.iter().map(|tier| tier.name.as_str()).collect::<Vec<_>>().join(", ");
    match (name, all.as_slice()) {
        (_, []) => Err(UsageError::NoTier { fs: fs.name().into() }.into()),
        (None, [one]) => Ok(one.id),
        (None, _) => Err(UsageError::WhichTier { fs: fs.name().into(), have: names() }.into()),
        (Some(name), _) => {
            let unknown = || UsageError::UnknownTier { fs: fs.name().into(), tier: name.into(), have: names() };
            Ok(all.iter().find(|tier| tier.name == name).ok_or_else(unknown)?.id)
        }
    }
}

/// Returns the tier whose root is the longest prefix of `url`, and the rest of the URL.
pub(crate) fn locate<'a>(map: &'a ClusterMap, fs: &Filesystem, url: &str) -> anyhow::Result<(&'a TierEntry, String)> {
    let below = |tier: &TierEntry| {
        let rest = url.strip_prefix(&tier.url)?;
        (rest.is_empty() || rest.starts_with('/')).then(|| rest.trim_start_matches('/').to_string())
    };
    let candidates = map.tiers.iter().filter(|tier| tier.fs == fs.id());
    let found = candidates.filter_map(|tier| below(tier).map(|rest| (tier, rest)));
    found.max_by_key(|(tier, _)| tier.url.len()).ok_or_else(|| {
        let roots: Vec<&str> = map.tiers.iter().filter(|t| t.fs == fs.id()).map(|t| t.url.as_str()).collect();
        let have = if roots.is_empty() { "none".to_owned() } else { roots.join(", ") };
        UsageError::OutsideTiers { url: url.into(), fs: fs.name().into(), have }.into()
    })
}

async fn import(
    fs: &Filesystem,
    url: &str,
    path: &str,
    sealed: bool,
    patterns: &Patterns,
    output: &Output,
) -> anyhow::Result<()> {
    let map = fs.cluster().current_map().await?;
    let (tier, prefix) = locate(&map, fs, url)?;
    let into = fs.make_dirs(&Cred::ROOT, path, 0o755).await?;
    // Recalled data of an import is freed together when it is evicted, so keep it in separate segments.
    let set = SetAttr { class: Some(LifetimeClass::Dataset), ..SetAttr::default() };
    if into.kind == FileKind::Directory {
        fs.set(&Cred::ROOT, into.ino, set).await?;
    }
    if sealed {
        // Datasets of the same source share the files that are hot here.
        let imports = fs.make_dirs(&Cred::ROOT, forebay_stager::fs::IMPORTS, 0o755).await?.ino;
        let link = forebay_wire::meta::NewNode::Symlink(format!("{}:{prefix}", tier.id.0).into());
        fs.create(&Cred::ROOT, imports, into.ino.0.to_string().as_bytes(), link, 0o777, false).await?;
    }
    let (include, exclude) = patterns.lists();
    let spec = TaskSpec::Import {
        fs: fs.id(),
        into: into.ino,
        tier: tier.id,
        prefix,
        uid: 0,
        gid: 0,
        mode: if sealed { 0o444 } else { 0o644 },
        sealed,
        as_user: None,
        include,
        exclude,
    };
    run_task(fs, spec, "imported", output).await
}

pub(crate) async fn run_task(fs: &Filesystem, spec: TaskSpec, verb: &str, output: &Output) -> anyhow::Result<()> {
    let (task, reports) = (Cluster::new_task_id()?, matches!(spec, TaskSpec::Import { .. } | TaskSpec::Deliver(_)));
    let result = crate::progress::follow(fs.cluster(), task, spec, output.progress()).await;
    fs.abandon().await;
    let done = result?;
    let left_out = if reports { export::left_out(fs.cluster(), task).await? } else { Vec::new() };
    let value = Moved {
        files: done.done_files,
        bytes: done.done_bytes,
        moved_bytes: done.moved_bytes,
        left_out: reports.then(|| left_out.clone()),
    };
    output.print(&value, || {
        let (files, all, moved) = (done.done_files, bytes(done.done_bytes), bytes(done.moved_bytes));
        let summary = format!("{verb}: {files} files, {all} ({moved} moved)");
        left_out.iter().fold(summary, |text, entries| format!("{text}\n{entries}"))
    });
    Ok(())
}
