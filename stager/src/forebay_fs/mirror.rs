//! Makes a link's directory equal to a version, and leaves alone what is equal already.
//!
//! Both trees are frozen, so no user changes them meanwhile. The walks hold one page for each level, and a repeated run
//! continues an interrupted one.

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, Listing, absent_is_none};
use forebay_tier::evict::key::is_evicted;
use forebay_tier::import::extents;
use forebay_tier::origin::Origin;
use forebay_types::{Attr, ByteRange, Errno, FileKind, InodeId, Location};
use forebay_wire::meta::{DirEntry, NewContent, NewNode, RenameHow, SetAttr, SetTime, XattrWhen};
use forebay_wire::tier::TierError;
use forebay_wire::xattr;
use futures::{StreamExt, TryStreamExt, stream};

use super::ROOT;
use super::in_place::{CONCURRENCY, PAGE, attr_of};

/// Bytes that one request shares.
const SHARED_BYTES: u64 = 1 << 30;

/// The names from a link's directory to an entry.
type Path = Vec<Bytes>;

/// What is left of a directory in a walk.
enum Level {
    /// The entries from `at` on. `other` is the same directory in the other tree.
    Entries { dir: InodeId, other: Option<InodeId>, path: Path, at: Listing },
    /// The directory itself, once it is empty.
    Empty { parent: InodeId, name: Bytes },
}

impl Level {
    fn of(dir: InodeId, other: Option<InodeId>, path: Path) -> Self {
        Self::Entries { dir, other, path, at: Listing::with_attrs(dir, PAGE) }
    }
}

/// One change of a link's directory.
pub(super) struct Mirror<'a> {
    pub fs: &'a Filesystem,
    /// The directories of the versions that jobs may want to read again.
    pub keepers: Vec<InodeId>,
}

fn is_same_object(one: &Origin, other: &Origin) -> bool {
    one.object(0) == other.object(0)
}

impl Mirror<'_> {
    /// Removes the entries that `version` lacks, or has as another kind.
    pub async fn prune(&self, dir: InodeId, version: Option<InodeId>) -> Result<(), ClientError> {
        self.walk(Level::of(dir, version, Path::new()), false).await
    }

    /// Adds the entries of `version` that are missing, and replaces those that differ.
    pub async fn fill(&self, dir: InodeId, version: InodeId) -> Result<(), ClientError> {
        self.walk(Level::of(version, Some(dir), Path::new()), true).await
    }

    async fn walk(&self, top: Level, fills: bool) -> Result<(), ClientError> {
        let mut stack = vec![top];
        while let Some(level) = stack.pop() {
            let (dir, other, above, at) = match level {
                Level::Entries { dir, other, path, at } => (dir, other, path, at),
                Level::Empty { parent, name } => {
                    self.fs.rmdir(&ROOT, parent, &name).await?;
                    continue;
                }
            };
            let (entries, rest) = self.fs.tree().read(at).await?;
            stack.extend(rest.map(|at| Level::Entries { dir, other, path: above.clone(), at }));
            let above = &above;
            let visit = |entry: DirEntry| async move {
                let path = [&above[..], std::slice::from_ref(&entry.name)].concat();
                match other.filter(|_| fills) {
                    Some(to) => self.fill_entry(to, entry, path).await,
                    None => self.prune_entry((dir, other), entry, path).await,
                }
            };
            let found: Vec<_> = stream::iter(entries).map(visit).buffer_unordered(CONCURRENCY).try_collect().await?;
            stack.extend(found.into_iter().flatten());
        }
        Ok(())
    }

    async fn lookup(&self, dir: Option<InodeId>, name: &[u8]) -> Result<Option<Attr>, ClientError> {
        let Some(dir) = dir else { return Ok(None) };
        absent_is_none(self.fs.lookup(&ROOT, dir, name).await)
    }

    async fn prune_entry(
        &self,
        (dir, version): (InodeId, Option<InodeId>),
        entry: DirEntry,
        path: Path,
    ) -> Result<Vec<Level>, ClientError> {
        let wanted = self.lookup(version, &entry.name).await?.filter(|it| it.kind == entry.kind).map(|it| it.ino);
        if entry.kind == FileKind::Directory {
            let empty = wanted.is_none().then_some(Level::Empty { parent: dir, name: entry.name });
            return Ok(empty.into_iter().chain([Level::of(entry.ino, wanted, path)]).collect());
        }
        if wanted.is_none() {
            if let Some(old) = attr_of(self.fs, &entry).await? {
                self.keep(&old, &path).await;
            }
            self.fs.unlink(&ROOT, dir, &entry.name).await?;
        }
        Ok(Vec::new())
    }

    async fn fill_entry(&self, dir: InodeId, entry: DirEntry, path: Path) -> Result<Vec<Level>, ClientError> {
        let (fs, name) = (self.fs, &entry.name[..]);
        let (wanted, old) = (attr_of(fs, &entry).await?.ok_or(Errno::NoEntry)?, self.lookup(Some(dir), name).await?);
        let owner = SetAttr { uid: Some(wanted.uid), gid: Some(wanted.gid), ..SetAttr::default() };
        let is_owned = |attr: &Attr| (attr.uid, attr.gid) == (wanted.uid, wanted.gid);
        if wanted.kind == FileKind::Directory {
            let made = if let Some(old) = old { old } else { fs.mkdir(&ROOT, dir, name, 0o500).await? };
            if !is_owned(&made) || made.mode != wanted.mode {
                fs.set(&ROOT, made.ino, SetAttr { mode: Some(wanted.mode), ..owner }).await?;
            }
            return Ok(vec![Level::of(wanted.ino, Some(made.ino), path)]);
        }
        // What an interrupted run leaves is in no version, so the next one prunes it.
        let fresh = format!(".forebay-new-{}", wanted.ino.0);
        if wanted.kind == FileKind::Symlink {
            let target = fs.readlink(&ROOT, wanted.ino).await?;
            if let Some(old) = old.filter(is_owned)
                && fs.readlink(&ROOT, old.ino).await? == target
            {
                return Ok(Vec::new());
            }
            let made = fs.create(&ROOT, dir, fresh.as_bytes(), NewNode::Symlink(target), 0o777, true).await?;
            fs.set(&ROOT, made.attr.ino, SetAttr { mtime: Some(SetTime::At(wanted.mtime)), ..owner }).await?;
        } else {
            let origin = self.origin_of(&wanted).await?;
            if let Some(old) = old {
                // Its owner may have made it executable.
                let has_mode = wanted.mode & !old.mode == 0 && (wanted.mode ^ old.mode) & 0o666 == 0;
                if is_owned(&old)
                    && has_mode
                    && (old.size, old.mtime) == (wanted.size, wanted.mtime)
                    && self.origin_of(&old).await?.map(|it| it.object(0)) == origin.as_ref().map(|it| it.object(0))
                {
                    return Ok(Vec::new());
                }
                self.keep(&old, &path).await;
            }
            let hashes = self.attribute(&wanted, xattr::HASHES).await?;
            let is_direct = old.is_none() && hashes.is_none();
            let made = self.cold_file((dir, if is_direct { name } else { fresh.as_bytes() }), &wanted, origin).await?;
            if let Some(hashes) = hashes {
                fs.setxattr(&ROOT, made, xattr::HASHES.as_bytes(), &hashes, XattrWhen::Always).await?;
            }
            if is_direct {
                return Ok(Vec::new());
            }
        }
        fs.rename(&ROOT, (dir, fresh.as_bytes()), (dir, name), RenameHow::Replace).await.map(|()| Vec::new())
    }

    async fn cold_file(
        &self,
        (dir, name): (InodeId, &[u8]),
        like: &Attr,
        origin: Option<Origin>,
    ) -> Result<InodeId, ClientError> {
        let extents = match origin {
            Some(Origin { tier, key, etag, size, .. }) => extents(tier, &key, &etag, size),
            None if like.size == 0 => Vec::new(),
            None => {
                let reason = format!("inode {} of the link's version no longer names its object", like.ino.0);
                return Err(TierError::Invalid { reason }.into());
            }
        };
        let Attr { uid, gid, mtime, size, mode, .. } = *like;
        let content = NewContent { uid, gid, mtime, size, extents, sealed: true };
        Ok(self.fs.mover().import(dir, name, mode, content).await?.attr.ino)
    }

    async fn attribute(&self, file: &Attr, name: &str) -> Result<Option<Bytes>, ClientError> {
        if !file.xattrs {
            return Ok(None);
        }
        match self.fs.getxattr(&ROOT, file.ino, name.as_bytes()).await {
            Err(ClientError::Posix(Errno::NoData)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Returns the object that a sealed file was imported from.
    async fn origin_of(&self, file: &Attr) -> Result<Option<Origin>, ClientError> {
        if file.size == 0 {
            return Ok(None);
        }
        // The extents come first, because a recall writes the record when it replaces them.
        let (attr, extents) = self.fs.mover().extents_of(file.ino, ByteRange::new(0, 1)).await?;
        if let Some(Location::Object(object)) = extents.first().map(|extent| &extent.location)
            && !is_evicted(&object.key)
        {
            let (key, etag) = (object.key.clone(), object.etag.clone());
            return Ok(Some(Origin {
                tier: object.tier,
                key,
                etag,
                size: object.object_bytes,
                blake3: None,
                version: 0,
            }));
        }
        Ok(self.attribute(&attr, xattr::ORIGIN).await?.and_then(|record| Origin::decode(&record)))
    }

    /// Leaves a hot file's data to the versions that have the file. Without it they need the bucket's object versions.
    async fn keep(&self, file: &Attr, path: &Path) {
        if file.kind == FileKind::Regular
            && file.cold_bytes == 0
            && !self.keepers.is_empty()
            && let Err(error) = Box::pin(self.try_keep(file, path)).await
        {
            tracing::info!(%error, inode = file.ino.0, "an earlier version of a link loses a file's hot data");
        }
    }

    async fn try_keep(&self, file: &Attr, path: &Path) -> Result<(), ClientError> {
        let (fs, Some(origin)) = (self.fs, self.origin_of(file).await?) else { return Ok(()) };
        for keeper in &self.keepers {
            let (mut dir, mut found) = (Some(*keeper), None);
            for name in path {
                found = self.lookup(dir, name).await?;
                dir = found.map(|attr| attr.ino);
            }
            let Some(copy) = found.filter(|it| it.sealed && (it.size, it.cold_bytes) == (file.size, file.size)) else {
                continue;
            };
            if self.origin_of(&copy).await?.is_none_or(|its| !is_same_object(&its, &origin)) {
                continue;
            }
            // The record comes first, because the extents stop naming the object. An eviction checks it against the data.
            let hint = Origin { version: 0, ..origin.clone() }.encode_for((fs.id(), copy.ino));
            fs.setxattr(&ROOT, copy.ino, xattr::ORIGIN.as_bytes(), &hint, XattrWhen::Always).await?;
            let mut at = 0;
            while at < file.size {
                let range = ByteRange::new(at, SHARED_BYTES.min(file.size - at));
                let hot = fs.mover().extents_of(file.ino, range).await?.1;
                if hot.is_empty() || hot.iter().any(|extent| matches!(extent.location, Location::Object(_))) {
                    return Ok(());
                }
                match fs.share_hot_copy(&hot, range, copy.ino).await?.0 {
                    0 => break,
                    bytes => at += bytes,
                }
            }
        }
        Ok(())
    }
}
