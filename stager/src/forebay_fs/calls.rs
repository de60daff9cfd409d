//! The filesystem operations behind each staging step.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, wall_clock};
use forebay_directive::Output;
use forebay_types::limits::INLINE_MAX;
use forebay_types::{
    Attr, ByteRange, Cred, Errno, Extent, FileKind, InodeId, LifetimeClass, Limits, Location, Owner, Quota, Uuid,
};
use forebay_wire::level::Level;
use forebay_wire::meta::{NewContent, NewNode, RenameHow, XattrWhen};

use crate::core::{NodeMark, ViewSpec};
use crate::fs::{CONTROL, DATASETS, JOBS, SUBMITTED_XATTR, hold_attribute};

const ROOT: Cred = Cred::ROOT;
/// Maximum number of directories that are searched for a file.
const EMPTY_DIRECTORIES_MAX: u32 = 256;

/// A session on the filesystem, acting as root. Every call is idempotent.
#[derive(Clone)]
pub(super) struct Calls {
    pub fs: Filesystem,
}

impl Calls {
    /// Creates `<DATASETS>/<id>` if it does not exist, and marks it frozen.
    pub async fn ensure_dataset(&self, dataset: Uuid, owner: (u32, u32)) -> Result<InodeId, ClientError> {
        let parent = self.ensure_own(DATASETS).await?;
        // Freezing is the last step, so later jobs have nothing to change.
        if let Some(dir) = self.lookup(parent, &dataset.to_string()).await?
            && (dir.uid, dir.gid) == owner
            && self.fs.getxattr(&ROOT, dir.ino, forebay_types::frozen::XATTR.as_bytes()).await.is_ok()
        {
            return Ok(dir.ino);
        }
        let class = Some(LifetimeClass::Dataset);
        let dir = self.directory(parent, &dataset.to_string(), owner, 0o500, class).await?.ino;
        // Until the upgrade is finished, datasets are protected as in release 0.1.0: their files are immutable.
        if self.fs.cluster().current_level().await? < Level::TWO {
            return Ok(dir);
        }
        match self.fs.setxattr(&ROOT, dir, forebay_types::frozen::XATTR.as_bytes(), b"1", XattrWhen::Always).await {
            // Release 0.1.0 filled it for a job that is still queued or running: it stays unfrozen.
            Ok(()) | Err(ClientError::Posix(Errno::NotEmpty)) => Ok(dir),
            Err(error) => Err(error),
        }
    }

    /// Sets a job's hold on a dataset, which protects it from eviction.
    pub async fn set_hold(&self, dataset: Uuid, job: u32) -> Result<(), ClientError> {
        let dir = self.fs.resolve(&ROOT, &dataset_path(dataset)).await?.ino;
        self.fs.setxattr(&ROOT, dir, hold_attribute(job).as_bytes(), b"1", XattrWhen::Always).await
    }

    /// Removes a job's hold on a dataset, if it has one.
    pub async fn drop_hold(&self, dataset: Uuid, job: u32) -> Result<(), ClientError> {
        let Some(dir) = self.find(&dataset_path(dataset)).await? else { return Ok(()) };
        match self.fs.removexattr(&ROOT, dir.ino, hold_attribute(job).as_bytes()).await {
            Ok(()) | Err(ClientError::Posix(Errno::NoData | Errno::NoEntry)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub async fn lookup(&self, parent: InodeId, name: &str) -> Result<Option<Attr>, ClientError> {
        match self.fs.lookup(&ROOT, parent, name.as_bytes()).await {
            Ok(attr) => Ok(Some(attr)),
            Err(ClientError::Posix(Errno::NoEntry | Errno::NotDirectory)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Resolves an absolute path without following symlinks; `None` if it does not exist.
    pub async fn find(&self, path: &str) -> Result<Option<Attr>, ClientError> {
        match self.fs.resolve(&ROOT, path).await {
            Ok(attr) => Ok(Some(attr)),
            Err(ClientError::Posix(Errno::NoEntry | Errno::NotDirectory)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether a path holds anything but empty directories. A tree too large to search counts as holding files.
    pub async fn holds_files(&self, path: &str) -> Result<bool, ClientError> {
        let Some(top) = self.find(path).await? else { return Ok(false) };
        let mut waiting = vec![(top.ino, top.kind)];
        for _ in 0..EMPTY_DIRECTORIES_MAX {
            if waiting.iter().any(|(_, kind)| *kind != FileKind::Directory) {
                return Ok(true);
            }
            let Some((dir, _)) = waiting.pop() else { return Ok(false) };
            let (entries, end) = self.fs.readdir(&ROOT, dir, 0, EMPTY_DIRECTORIES_MAX, false).await?;
            if !end {
                return Ok(true);
            }
            let named = entries.iter().filter(|entry| !matches!(&entry.name[..], b"." | b".."));
            waiting.extend(named.map(|entry| (entry.ino, entry.kind)));
        }
        Ok(true)
    }

    async fn link(&self, dir: InodeId, name: &str, target: &str) -> Result<(), ClientError> {
        if let Some(found) = self.lookup(dir, name).await? {
            if found.kind == FileKind::Symlink && self.fs.readlink(&ROOT, found.ino).await? == target.as_bytes() {
                return Ok(());
            }
            self.fs.unlink(&ROOT, dir, name.as_bytes()).await?;
        }
        let node = NewNode::Symlink(Bytes::copy_from_slice(target.as_bytes()));
        self.fs.create(&ROOT, dir, name.as_bytes(), node, 0o777, true).await.map(drop)
    }

    /// Whether an existing view is not this job's. A restored, cloned or downloaded filesystem has views that the
    /// journal does not know.
    async fn is_of_another_job(&self, found: &Attr, view: &ViewSpec) -> Result<bool, ClientError> {
        if found.uid != view.uid {
            // An interrupted call leaves an empty directory that is still root's.
            return Ok(found.uid != 0 || self.lookup(found.ino, CONTROL).await?.is_some());
        }
        // A requeue changes the submit time, so a stager that lost its journal would not recognize the job's own view.
        if view.restart > 0 {
            return Ok(false);
        }
        match self.fs.getxattr(&ROOT, found.ino, SUBMITTED_XATTR.as_bytes()).await {
            Ok(submitted) => Ok(submitted != view.submit_s.to_string().as_bytes()),
            Err(ClientError::Posix(Errno::NoData)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub async fn make_view(&self, view: &ViewSpec) -> Result<(), ClientError> {
        let owner = (view.uid, view.gid);
        let jobs = self.ensure_own(JOBS).await?;
        let (name, submitted) = (view.job.to_string(), view.submit_s.to_string());
        if let Some(found) = self.lookup(jobs, &name).await?
            && self.is_of_another_job(&found, view).await?
        {
            let aside = format!("{name}.before-{submitted}");
            tracing::info!(job = view.job, "moving the view of an unknown earlier job to {JOBS}/{aside}");
            self.move_view(view.job, &aside).await?;
        }
        let top = self.directory(jobs, &name, owner, 0o700, None).await?.ino;
        self.fs.setxattr(&ROOT, top, SUBMITTED_XATTR.as_bytes(), submitted.as_bytes(), XattrWhen::Always).await?;
        for scratch in &view.scratch {
            let made = self.directory(top, &scratch.name, owner, 0o700, Some(LifetimeClass::Job)).await?;
            if let Some(bytes) = scratch.capacity_bytes {
                self.limit(made.ino, bytes).await?;
            }
        }
        self.directory(top, Output::DROP_BOX, owner, 0o700, Some(LifetimeClass::Job)).await?;
        self.directory(top, CONTROL, (0, 0), 0o755, None).await?;
        let inputs = self.directory(top, "in", (0, 0), 0o755, None).await?.ino;
        for input in &view.inputs {
            self.link(inputs, &input.name, &input.target).await?;
        }
        Ok(())
    }

    pub async fn move_view(&self, job: u32, to: &str) -> Result<(), ClientError> {
        let jobs = self.ensure_own(JOBS).await?;
        let (from, to) = (job.to_string(), to.as_bytes());
        match self.fs.rename(&ROOT, (jobs, from.as_bytes()), (jobs, to), RenameHow::NoReplace).await {
            Ok(()) | Err(ClientError::Posix(Errno::NoEntry)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sets a hard quota of `bytes` on a scratch directory, unless it already has one. The quota is removed with the
    /// directory.
    async fn limit(&self, dir: InodeId, bytes: u64) -> Result<(), ClientError> {
        let usage = self.fs.quota().usage_in_shard(dir.shard(), &[Owner::Directory(dir)]).await?;
        if usage.iter().any(|usage| usage.budget.is_some()) {
            return Ok(());
        }
        let hard = Limits { bytes: Some(bytes), inodes: None };
        self.fs.quota().set_directory(dir, Quota { hard, ..Quota::default() }).await.map(drop)
    }

    /// Replaces a control file atomically: writes a temporary file and renames it over the old one.
    pub async fn replace(&self, job: u32, name: &str, content: &[u8]) -> Result<(), ClientError> {
        let control = self.fs.resolve(&ROOT, &format!("{JOBS}/{job}/{CONTROL}")).await?.ino;
        let fresh = format!(".{name}.new");
        if self.lookup(control, &fresh).await?.is_some() {
            self.fs.unlink(&ROOT, control, fresh.as_bytes()).await?;
        }
        let (bytes, size) = (Bytes::copy_from_slice(content), content.len() as u64);
        if (1..=INLINE_MAX).contains(&content.len()) {
            // One commit creates the file with its data.
            let extents = vec![Extent { range: ByteRange::new(0, size), location: Location::Inline(bytes) }];
            let content = NewContent { uid: 0, gid: 0, mtime: wall_clock(), size, extents, sealed: false };
            self.fs.mover().import(control, fresh.as_bytes(), 0o644, content).await?;
        } else {
            let file = self.fs.create(&ROOT, control, fresh.as_bytes(), NewNode::File, 0o644, true).await?.attr.ino;
            self.fs.write(file, 0, bytes).await?;
            self.fs.fsync(file).await?;
        }
        self.fs.rename(&ROOT, (control, fresh.as_bytes()), (control, name.as_bytes()), RenameHow::Replace).await
    }

    pub async fn node_marks(&self, job: u32, restart: u32) -> Result<Vec<NodeMark>, ClientError> {
        let Some(dir) = self.find(&format!("{JOBS}/{job}/{CONTROL}/nodes")).await? else {
            return Ok(Vec::new());
        };
        let mut nodes: BTreeMap<String, bool> = BTreeMap::new();
        for marks in self.fs.list(&ROOT, dir.ino).await? {
            // An attempt has one marks directory for each time it was started: `<attempt>`, `<attempt>.1`, and so on.
            let attempt = marks.name.split(|byte| *byte == b'.').next().unwrap_or_default();
            if attempt != restart.to_string().as_bytes() {
                continue;
            }
            let entries = self.fs.list(&ROOT, marks.ino).await?;
            let names: BTreeSet<&str> =
                entries.iter().filter_map(|entry| std::str::from_utf8(&entry.name).ok()).collect();
            for node in names.iter().filter_map(|name| name.strip_suffix(".attached")) {
                *nodes.entry(node.into()).or_insert(true) &= names.contains(format!("{node}.detached").as_str());
            }
        }
        Ok(nodes.into_iter().map(|(node, detached)| NodeMark { node, detached }).collect())
    }
}

/// Returns the path of a dataset's directory.
pub(super) fn dataset_path(dataset: Uuid) -> String {
    format!("{DATASETS}/{dataset}")
}
