//! A file that is written without a name, and gets its key only when it is complete and durable.
//! It is created in the key's lowest existing directory, whose quota and default ACL it gets.

use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use forebay_client::{Author, Writer};
use forebay_types::{Attr, ByteRange, Errno, FileKind, InodeId, LockMode, to_hex};
use forebay_wire::meta::RenameHow;

use super::lock::Lock;
use super::source::Source;
use super::{ATTEMPTS, Open, PIECE_BYTES, permissions};
use crate::bucket::Bucket;
use crate::checksum::Hasher;
use crate::error::{Result, unless};
use crate::key::{HIDDEN, Key};
use crate::object::conditions::{WriteCondition, replace_unchanged};
use crate::record::{Object, Record};

pub struct NewFile {
    bucket: Bucket,
    pub ino: InodeId,
    /// Where the next bytes go.
    pub end: u64,
    _open: Open,
}

/// The name that a file has between its link and the rename that replaces `name`. It is used under the lock of `name`,
/// so the next request with that lock removes what a dead gateway has left.
pub fn transit_name(name: &str) -> String {
    format!("{HIDDEN}-{}", to_hex(&blake3::hash(name.as_bytes()).as_bytes()[..16]))
}

impl NewFile {
    /// Takes over a file that is open for writing.
    pub fn of(bucket: &Bucket, ino: InodeId) -> Self {
        Self { bucket: bucket.clone(), ino, end: 0, _open: Open::new(&bucket.fs, ino) }
    }

    /// Creates a file for a key in the directory `parent`, which need not exist yet.
    pub async fn create(bucket: &Bucket, parent: &str) -> Result<Self> {
        for _ in 0..ATTEMPTS {
            let dir = bucket.lowest_directory(parent).await?;
            let made = bucket.fs.tmpfile(&bucket.cred, dir.ino, bucket.file_mode(), true).await;
            // Otherwise the directory has just lost its last entry.
            if let Some(attr) = unless(made, &[Errno::NoEntry])? {
                return Ok(Self::of(bucket, attr.ino));
            }
        }
        Err(Errno::NoEntry.into())
    }

    pub async fn append(&mut self, data: Bytes) -> Result<()> {
        let (began, len) = (Instant::now(), data.len() as u64);
        let author = Some(Author::new(self.bucket.cred.uid, 0));
        self.bucket.fs.write(Writer { author, ..self.ino.into() }, self.end, data).await?;
        self.bucket.account.count_write(len, began);
        self.end += len;
        Ok(())
    }

    /// Appends a range of an object. Without a hasher, the two share their data where the filesystem can.
    pub async fn copy(&mut self, from: &Source, range: Range<u64>, mut hasher: Option<&mut Hasher>) -> Result<()> {
        let fs = self.bucket.fs.clone();
        let mut may_share = hasher.is_none() && !from.bucket.is_snapshot() && from.bucket.fs.session() == fs.session();
        let mut at = range.start;
        while at < range.end && may_share {
            let (ino, rest) = (from.object.attr.ino, ByteRange::between(at, range.end));
            let shared = unless(fs.copy_range(ino, rest, (self.ino, self.end), false).await, &[Errno::CrossDevice])?;
            let bytes = shared.unwrap_or(0);
            (at, self.end, may_share) = (at + bytes, self.end + bytes, bytes > 0);
        }
        while at < range.end {
            let len = PIECE_BYTES.min(range.end - at);
            for piece in from.read(at, len).await? {
                hasher.iter_mut().for_each(|hasher| hasher.update(&piece));
                self.append(piece).await?;
            }
            at += len;
        }
        from.need_unchanged().await
    }

    pub async fn sync(&self) -> Result<()> {
        Ok(self.bucket.fs.fsync(self.ino).await?)
    }

    /// Makes the data durable, stores the record, and gives the file its key.
    pub async fn publish(self, key: Key<'_>, record: Record, condition: &WriteCondition) -> Result<Object> {
        self.sync().await?;
        let (bucket, attr) = (&self.bucket, self.bucket.getattr(self.ino).await?);
        bucket.set_record(&attr, &record).await?;
        let mut named = Err(Errno::NoEntry.into());
        for _ in 0..ATTEMPTS {
            named = self.name(key, &attr, condition).await;
            // Otherwise another request has just removed an empty directory above it.
            if !named.as_ref().is_err_and(|error| error.is(Errno::NoEntry)) {
                break;
            }
        }
        if named.is_err()
            && let Ok(dirs) = bucket.walk(key.parent).await
        {
            // The first error is the one to report.
            let _ = bucket.prune(key.parent, &dirs).await;
        }
        named.map(|()| Object { attr, record })
    }

    /// Makes it no more open than the file that it is to replace. A file needs that before it gets any name.
    pub async fn restrict_for(&self, key: Key<'_>) -> Result<()> {
        let Some(dir) = self.bucket.directory(key.parent).await? else { return Ok(()) };
        match self.bucket.lookup(dir.ino, key.name).await?.filter(|old| old.kind == FileKind::Regular) {
            Some(old) => permissions::take_over(&self.bucket, &self.bucket.getattr(self.ino).await?, &old).await,
            None => Ok(()),
        }?;
        // The record is stored later, which a read-only mode would refuse.
        let mode = Some(self.bucket.getattr(self.ino).await?.mode | 0o600);
        Ok(self
            .bucket
            .fs
            .set(&self.bucket.cred, self.ino, forebay_wire::meta::SetAttr { mode, ..Default::default() })
            .await
            .map(drop)?)
    }

    /// Takes all rights from the group, and from others, if `mode` does not let them read. Clients move an object by
    /// copying it.
    pub async fn restrict_to(&self, mode: u16) -> Result<()> {
        let (own, allowed) = (self.bucket.getattr(self.ino).await?.mode, ((mode & 0o044) >> 2) * 0o7);
        if own & !allowed & 0o077 != 0 {
            let set = forebay_wire::meta::SetAttr { mode: Some(own & (allowed | 0o700)), ..Default::default() };
            self.bucket.fs.set(&self.bucket.cred, self.ino, set).await?;
        }
        Ok(())
    }

    /// Adds a name. Returns false if it exists.
    pub async fn link(&self, dir: InodeId, name: &str) -> Result<bool> {
        let linked = self.bucket.fs.link(&self.bucket.cred, self.ino, dir, name.as_bytes()).await;
        Ok(unless(linked, &[Errno::Exists])?.is_some())
    }

    async fn name(&self, key: Key<'_>, attr: &Attr, condition: &WriteCondition) -> Result<()> {
        let Bucket { fs, cred, .. } = &self.bucket;
        let dir = self.bucket.make_directories(key.parent).await?;
        if !condition.needs_object() && self.link(dir, key.name).await? {
            return Ok(());
        }
        let _lock = Lock::take(fs, dir, key.name, LockMode::Exclusive).await?;
        let mut old = self.bucket.lookup(dir, key.name).await?;
        if let Some(tree) = old.take_if(|old| old.kind == FileKind::Directory && !condition.needs_object()) {
            self.bucket.remove_empty_tree(dir, key, tree).await?;
        }
        if old.is_some_and(|old| old.kind != FileKind::Regular) {
            return Err(Errno::IsDirectory.into());
        }
        let unchanged = condition.check_in(&self.bucket, dir, key).await?;
        // A creation takes no lock, so only a link can tell whether the name is still free.
        let Some(old) = old else {
            return if self.link(dir, key.name).await? { Ok(()) } else { Err(Errno::NoEntry.into()) };
        };
        permissions::take_over(&self.bucket, attr, &old).await?;
        let transit = transit_name(key.name);
        if !self.link(dir, &transit).await? {
            fs.unlink(cred, dir, transit.as_bytes()).await?;
            fs.link(cred, self.ino, dir, transit.as_bytes()).await?;
        }
        let (from, to) = ((dir, transit.as_bytes()), (dir, key.name.as_bytes()));
        let replaced = match &unchanged {
            Some(old) => replace_unchanged(&self.bucket, dir, key.name, old, Some(self.ino)).await,
            None => fs.rename(cred, from, to, RenameHow::Replace).await.map_err(Into::into),
        };
        if replaced.is_err() || unchanged.is_some() {
            // The next request for the key removes it otherwise.
            let _ = fs.unlink(cred, dir, transit.as_bytes()).await;
        }
        replaced
    }
}
