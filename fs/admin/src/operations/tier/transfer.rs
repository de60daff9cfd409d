//! Has the movers import, export, recall and evict data, and collect evicted objects.

use anyhow::Context;
use clap::{Args, ValueEnum};
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_control::stager::{StagerReply, StagerRequest};
use forebay_control::user::{Transfer, Transferred};
use forebay_tier::exports::MANIFEST;
use forebay_types::{ByteRange, Cred, FileKind, InodeId, LifetimeClass, TaskId};
use forebay_wire::map::{ClusterMap, TierEntry};
use forebay_wire::meta::SetAttr;
use forebay_wire::tier::{Conflict, Delivery, LeftOut, TaskSpec, TierError, TierReply, TierRequest, TierUser};

use super::choose_tier;
use crate::events::Category;
use crate::operations::filesystem::purge::normalize;
use crate::operations::{Connection, Operation, UsageError, invalid, job, task};
use crate::replies::tiers::{Collected, Moved};

/// Create a file for each object below a URL of an attached tier. Data is recalled when it is first read.
#[derive(Args)]
pub struct Import {
    /// The filesystem.
    pub fs: String,
    /// What to import, as in s3://bucket/prefix/ or file:///dir/.
    pub url: String,
    /// The directory to import into; it is created if it does not exist.
    pub path: String,
    /// Make the files' data immutable, like staged job inputs. Nodes can then read them by passthrough.
    #[arg(long)]
    pub sealed: bool,
    #[command(flatten)]
    patterns: Patterns,
}

impl Operation for Import {
    type Reply = Moved;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        connection.with_filesystem(&self.fs, async |fs| follow(connection, fs, self.prepare(fs).await?).await).await
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

impl Import {
    /// Creates the directory, and returns the task.
    async fn prepare(&self, fs: &Filesystem) -> anyhow::Result<TaskSpec> {
        let (Self { url, path, patterns, .. }, sealed) = (self, self.sealed);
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
            let imports = fs.make_dirs(&Cred::ROOT, forebay_control::view::IMPORTS, 0o755).await?.ino;
            let link = forebay_wire::meta::NewNode::Symlink(format!("{}:{prefix}", tier.id.0).into());
            fs.create(&Cred::ROOT, imports, into.ino.0.to_string().as_bytes(), link, 0o777, false).await?;
        }
        let (include, exclude) = patterns.lists();
        Ok(TaskSpec::Import {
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
        })
    }
}

/// Copy files to a URL of an attached tier.
#[derive(Args)]
pub struct Export {
    /// The filesystem.
    pub fs: String,
    /// A file, or a directory and everything below it.
    pub path: String,
    /// A place below an attached tier.
    pub url: String,
    /// Which files are copied, and what they may replace.
    #[command(flatten)]
    pub options: ExportOptions,
}

/// The flags of an export.
#[derive(Args)]
pub struct ExportOptions {
    /// What to do if an object exists and has other contents.
    #[arg(long, value_enum, default_value = "fail")]
    conflict: OnConflict,
    #[command(flatten)]
    patterns: Patterns,
}

impl Operation for Export {
    type Reply = Moved;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let export = async |fs: &Filesystem| follow(connection, fs, self.prepare(fs).await?).await;
        connection.with_filesystem(&self.fs, export).await.map_err(|error| match error.downcast_ref() {
            Some(ClientError::Tier(TierError::Exists { .. })) if self.options.conflict == OnConflict::Fail => {
                error.context("the destination has other data (choose another, or give --conflict overwrite)")
            }
            _ => error,
        })
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

impl Export {
    async fn prepare(&self, fs: &Filesystem) -> anyhow::Result<TaskSpec> {
        let Self { fs: name, path, url, options } = self;
        let map = fs.cluster().current_map().await?;
        let (tier, prefix) = locate(&map, fs, url)?;
        let (path, (include, exclude)) = (format!("/{}", path.trim_matches('/')), options.patterns.lists());
        let overwrites = options.conflict == OnConflict::Overwrite;
        let delivery = Delivery {
            fs: fs.id(),
            view: find(fs, &path).await?,
            view_path: String::new(),
            // The label stays the same, so that repeating an interrupted export continues it.
            label: format!("export of {name}:{path}"),
            path,
            tier: tier.id,
            prefix,
            as_user: TierUser { uid: 0, gid: 0, groups: Vec::new() },
            conflict: if overwrites { Conflict::Overwrite } else { Conflict::Fail },
            manifest: MANIFEST.into(),
            marker: forebay_directive::Output::DEFAULT_MARKER.into(),
            id: String::new(),
            tag: Delivery::COMMAND_TAG.into(),
            include,
            exclude,
        };
        Ok(TaskSpec::Deliver(Box::new(delivery)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OnConflict {
    Fail,
    Overwrite,
}

/// Selects the files of an import or export.
#[derive(Args)]
struct Patterns {
    /// Copy only files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS")]
    include: Vec<String>,
    /// Skip files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS")]
    exclude: Vec<String>,
}

impl Patterns {
    /// Returns the patterns to include and to exclude, read as in a directive.
    fn lists(&self) -> (Vec<String>, Vec<String>) {
        let read = |values: &[String]| values.iter().flat_map(|value| forebay_directive::pattern_list(value)).collect();
        (read(&self.include), read(&self.exclude))
    }
}

/// Make data hot, from the cold tier or from warm drives. Users recall their own files.
#[derive(Args)]
pub struct Recall {
    /// The filesystem.
    pub fs: String,
    /// A file, or a directory and everything below it.
    pub path: String,
    /// Only this byte range of a file, from A up to but excluding B.
    #[arg(long, value_name = "A-B", value_parser = parse_range)]
    pub range: Option<ByteRange>,
}

impl Recall {
    /// Has the stager recall or evict the caller's own files.
    fn as_user(&self, connection: &Connection, evicts: bool) -> anyhow::Result<Moved> {
        let path = normalize(connection, &format!("/{}", self.path.trim_start_matches('/')))?;
        match connection.ask_stager(StagerRequest::Transfer(Transfer { path, range: self.range, evicts }))? {
            StagerReply::Transferred(Transferred { files, bytes, moved_bytes, others_files }) => {
                Ok(Moved { files, bytes, moved_bytes, left_out: None, others_files: Some(others_files) })
            }
            other => Err(job::refusal(other, "files").into()),
        }
    }
}

impl Operation for Recall {
    type Reply = Moved;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        if connection.is_users_of(&self.fs)? {
            return self.as_user(connection, false);
        }
        let recall = async |fs: &Filesystem| {
            let spec = TaskSpec::Recall { fs: fs.id(), root: find(fs, &self.path).await?, range: self.range };
            let map = fs.cluster().current_map().await?;
            if map.has_warm_drives() && map.groups.iter().any(|it| it.writable && it.geometry != map.geometry) {
                connection
                    .frontend
                    .notice("hosts are down, so warm data that is shared stays warm: recall it again later");
            }
            follow(connection, fs, spec).await
        };
        connection.with_filesystem(&self.fs, recall).await
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

/// Make sure data is in a cold tier, then free its hot copy. Users evict their own files.
#[derive(Args)]
pub struct Evict {
    #[command(flatten)]
    target: Recall,
    /// The tier for data that has no cold copy yet [default: the only attached tier].
    #[arg(long)]
    pub tier: Option<String>,
}

impl Operation for Evict {
    type Reply = Moved;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        if connection.is_users_of(&self.target.fs)? {
            return match self.tier {
                Some(_) => Err(invalid("the site chooses the tier for users: leave out --tier".into())),
                None => self.target.as_user(connection, true),
            };
        }
        let evict = async |fs: &Filesystem| {
            let root = find(fs, &self.target.path).await?;
            let tier = choose_tier(&*fs.cluster().current_map().await?, fs, self.tier.as_deref())?;
            follow(connection, fs, TaskSpec::Evict { fs: fs.id(), root, range: self.target.range, tier }).await
        };
        connection.with_filesystem(&self.target.fs, evict).await
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

/// Delete the evicted objects that no file references. This also happens in the background.
#[derive(Args)]
pub struct Collect {
    /// The filesystem.
    pub fs: String,
    /// Only count what would be deleted.
    #[arg(long)]
    pub dry_run: bool,
    /// Also delete unreferenced objects of release 0.1.0. Their keys name no cluster, so give this only if no other
    /// cluster has ever evicted to the same URL: its data would be deleted.
    #[arg(long)]
    pub legacy: bool,
    /// First copy the live data of the objects that are less than half in use into new ones.
    #[arg(long)]
    pub compact: bool,
}

impl Operation for Collect {
    type Reply = Collected;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let Self { fs: ref name, dry_run, legacy, compact } = *self;
        let fs = connection.filesystem(name).await?;
        fs.abandon().await;
        if !fs.cluster().current_map().await?.tiers.iter().any(|tier| tier.fs == fs.id()) {
            return Err(UsageError::NoTier { fs: name.clone() }.into());
        }
        let mut compacted = (0, 0);
        if compact {
            let spec = TaskSpec::CompactEvicted { fs: fs.id(), dry_run };
            let done = task::run_quietly(fs.cluster(), spec).await?;
            compacted = if dry_run { (done.files, done.bytes) } else { (done.done_files, done.done_bytes) };
        }
        let spec = TaskSpec::Collect { fs: fs.id(), dry_run, legacy };
        let done = task::run_quietly(fs.cluster(), spec).await?;
        let (kept, kept_bytes) = (done.files - done.done_files, done.bytes - done.done_bytes);
        Ok(Collected {
            dry_run,
            deleted_objects: done.done_files,
            deleted_bytes: done.done_bytes,
            kept_objects: kept,
            kept_bytes,
            compacted_objects: compacted.0,
            copied_bytes: compacted.1,
        })
    }

    fn event(&self) -> Option<Category> {
        (!self.dry_run).then_some(Category::Tier)
    }
}

fn parse_range(text: &str) -> Result<ByteRange, String> {
    let bad = || format!("'{text}' is not a range of bytes: write A-B, as in 0-1048576");
    let (start, end) = text.split_once('-').ok_or_else(bad)?;
    let (start, end) = (start.trim().parse().map_err(|_| bad())?, end.trim().parse().map_err(|_| bad())?);
    if start < end { Ok(ByteRange::between(start, end)) } else { Err(bad()) }
}

/// Resolves a path to its inode. An error includes the path.
async fn find(fs: &Filesystem, path: &str) -> anyhow::Result<InodeId> {
    let found = fs.resolve(&Cred::ROOT, path).await;
    Ok(found.with_context(|| format!("{path} in filesystem '{}'", fs.name()))?.ino)
}

/// Returns the tier whose root is the longest prefix of `url`, and the rest of the URL.
fn locate<'a>(map: &'a ClusterMap, fs: &Filesystem, url: &str) -> anyhow::Result<(&'a TierEntry, String)> {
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

/// Runs a task to its end.
async fn follow(connection: &Connection, fs: &Filesystem, spec: TaskSpec) -> anyhow::Result<Moved> {
    let (id, reports) = (Cluster::new_task_id()?, matches!(spec, TaskSpec::Import { .. } | TaskSpec::Deliver(_)));
    let is_export = matches!(spec, TaskSpec::Deliver(_));
    let following = task::follow(fs.cluster(), id, spec, connection.frontend.progress_bar());
    let done =
        if is_export { connection.sessions.export(fs.cluster(), id, following).await? } else { following.await? };
    let left_out = if reports { Some(left_out(fs.cluster(), id).await?) } else { None };
    Ok(Moved {
        files: done.done_files,
        bytes: done.done_bytes,
        moved_bytes: done.moved_bytes,
        left_out,
        others_files: None,
    })
}

/// Returns what a finished task has left out.
async fn left_out(cluster: &Cluster, task: TaskId) -> Result<Vec<LeftOut>, ClientError> {
    match cluster.ask_mover(task, &TierRequest::LeftOut { task }).await? {
        TierReply::LeftOut(left_out) => Ok(left_out),
        TierReply::Error(error) => Err(error.into()),
        _ => Err(ClientError::UnexpectedReply { what: "what a task has left out" }),
    }
}
