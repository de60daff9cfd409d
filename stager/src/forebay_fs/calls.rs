//! The filesystem operations behind each staging step.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, absent_is_none, wall_clock};
use forebay_control::view::{CONTROL, JOBS};
use forebay_types::limits::INLINE_MAX;
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, FileKind, InodeId, LifetimeClass, Location, Uuid};
use forebay_wire::meta::{NewContent, NewNode, RenameHow, XattrWhen};

use crate::core::NodeMark;
use crate::fs::{DATASETS, Holder};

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
        match self.fs.setxattr(&ROOT, dir, forebay_types::frozen::XATTR.as_bytes(), b"1", XattrWhen::Always).await {
            // Release 0.1.0 filled it for a job that is still queued or running: it stays unfrozen.
            Ok(()) | Err(ClientError::Posix(Errno::NotEmpty)) => Ok(dir),
            Err(error) => Err(error),
        }
    }

    /// Sets the hold of all jobs on a dataset, which protects it from eviction.
    pub async fn set_hold(&self, dataset: Uuid) -> Result<(), ClientError> {
        let dir = self.fs.resolve(&ROOT, &dataset_path(dataset)).await?.ino;
        self.fs.setxattr(&ROOT, dir, Holder::Jobs.attribute().as_bytes(), b"1", XattrWhen::Always).await
    }

    /// Removes a hold on a dataset, if it exists.
    pub async fn drop_hold(&self, dataset: Uuid, holder: Holder) -> Result<(), ClientError> {
        let Some(dir) = self.find(&dataset_path(dataset)).await? else { return Ok(()) };
        match self.fs.removexattr(&ROOT, dir.ino, holder.attribute().as_bytes()).await {
            Ok(()) | Err(ClientError::Posix(Errno::NoData | Errno::NoEntry)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub async fn lookup(&self, parent: InodeId, name: &str) -> Result<Option<Attr>, ClientError> {
        absent_is_none(self.fs.lookup(&ROOT, parent, name.as_bytes()).await)
    }

    /// Resolves an absolute path without following symlinks; `None` if it does not exist.
    pub async fn find(&self, path: &str) -> Result<Option<Attr>, ClientError> {
        absent_is_none(self.fs.resolve(&ROOT, path).await)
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

    /// Replaces a control file atomically: overwrites one of the same size, or renames a temporary file over it.
    pub async fn replace(&self, job: u32, name: &str, content: &[u8]) -> Result<(), ClientError> {
        let control = self.fs.resolve(&ROOT, &format!("{JOBS}/{job}/{CONTROL}")).await?.ino;
        let (bytes, is_inline) = (Bytes::copy_from_slice(content), (1..=INLINE_MAX).contains(&content.len()));
        match self.lookup(control, name).await? {
            None if is_inline && self.create_small(control, name, 0o644, bytes.clone()).await? => return Ok(()),
            // One commit instead of two. A page is the most that a reader is sure to get in one piece.
            Some(old) if old.kind == FileKind::Regular && old.size == bytes.len() as u64 && old.size <= 4096 => {
                self.fs.write(old.ino, 0, bytes).await?;
                return self.fs.fsync(old.ino).await;
            }
            _ => {}
        }
        let fresh = format!(".{name}.new");
        if self.lookup(control, &fresh).await?.is_some() {
            self.fs.unlink(&ROOT, control, fresh.as_bytes()).await?;
        }
        if is_inline {
            self.create_small(control, &fresh, 0o644, bytes).await?;
        } else {
            let file = self.fs.create(&ROOT, control, fresh.as_bytes(), NewNode::File, 0o644, true).await?.attr.ino;
            self.fs.write(file, 0, bytes).await?;
            self.fs.fsync(file).await?;
        }
        self.fs.rename(&ROOT, (control, fresh.as_bytes()), (control, name.as_bytes()), RenameHow::Replace).await
    }

    /// Creates root's file of 1 to [`INLINE_MAX`] bytes with one commit, which a full filesystem accepts too. Returns
    /// false if the name is taken.
    pub async fn create_small(&self, dir: InodeId, name: &str, mode: u16, bytes: Bytes) -> Result<bool, ClientError> {
        let size = bytes.len() as u64;
        let extents = vec![Extent { range: ByteRange::new(0, size), location: Location::Inline(bytes) }];
        let content = NewContent { uid: 0, gid: 0, mtime: wall_clock(), size, extents, sealed: false };
        Ok(self.fs.mover().import(dir, name.as_bytes(), mode, content).await?.created)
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
