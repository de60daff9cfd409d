//! A bucket as one user sees it. Every lookup, open and change is made with that user's ids.

pub mod directory;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use forebay_client::{ClientError, SnapshotReader, SortedPage};
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId, NewMode};
use forebay_wire::access::{self, BucketModes, NOBODY, S3Key};

use crate::error::{Error, Result, refusal, unless};
use crate::gateway::Gateway;
use crate::key::{self, Key};
use crate::mounts::Mount;
use crate::record::{Object, Record, XATTR};
use crate::usage::Account;
use crate::users::Identity;

/// The errors of a name that is not there.
pub const ABSENT: [Errno; 2] = [Errno::NoEntry, Errno::NotDirectory];

/// What a request does to a bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Use {
    Read,
    Write,
}

pub const CANNED_ACL: &str = "x-amz-acl";

/// The key that has signed a request, and its user.
pub struct Caller {
    pub gateway: Arc<Gateway>,
    pub key: S3Key,
    pub user: Identity,
}

/// A directory that a user has reached.
#[derive(Clone)]
pub struct Bucket {
    pub fs: Mount,
    snapshot: Option<SnapshotReader>,
    pub cred: Cred,
    pub root: Attr,
    pub account: Account,
    /// Whether new files have the canned ACL `private`, so that only their owner has access.
    pub is_private: bool,
    umask: u16,
    modes: Option<BucketModes>,
    /// The path of its directory in the filesystem, and all buckets as of the request.
    place: (Arc<str>, Arc<access::S3Catalog>),
}

pub fn no_such_bucket(name: &str) -> Error {
    refusal!(NoSuchBucket, "there is no bucket '{name}': an administrator can add it with 'forebay s3 bucket add'")
}

impl Caller {
    pub async fn of(gateway: Arc<Gateway>, key_id: &str) -> Result<Self> {
        let key = gateway.catalog.key(key_id).await?;
        Ok(Self { user: gateway.users.identity(key.uid).await?, key, gateway })
    }

    pub fn may_use(&self, bucket: &str) -> bool {
        self.key.reaches(bucket, None)
    }

    fn need_key_for(&self, bucket: &str, wanted: Use) -> Result<()> {
        let remedy = "an administrator can create another with 'forebay s3 key create'";
        match self.may_use(bucket) {
            false => Err(refusal!(AccessDenied, "this key is not for bucket '{bucket}': {remedy}")),
            true if wanted == Use::Write && self.key.read_only => {
                Err(refusal!(AccessDenied, "this key is read-only: {remedy}"))
            }
            true => Ok(()),
        }
    }

    /// Opens a bucket that an administrator has added, or else one that a user has created. `keys` are the keys or the
    /// prefix that the request is about.
    pub async fn open(&self, name: &str, wanted: Use, keys: &[&str]) -> Result<Bucket> {
        self.need_key_for(name, wanted)?;
        if !keys.iter().all(|key| self.key.reaches(name, Some(key))) {
            return Err(refusal!(
                AccessDenied,
                "this key is only for {}: name that prefix",
                self.key.buckets.join(", ")
            ));
        }
        let catalog = &self.gateway.catalog;
        if catalog.bucket(name)?.is_none() {
            if let Some(entry) = directory::entry(&self.gateway, name)
                && let Some(bucket) = self.enter(&entry, wanted).await?
            {
                return Ok(bucket);
            }
            // It may have been added a moment ago.
            catalog.refresh().await;
        }
        let entry = catalog.bucket(name)?.ok_or_else(|| no_such_bucket(name))?;
        let gone =
            || refusal!(NoSuchBucket, "the directory or the snapshot of bucket '{name}' is gone: ask an administrator");
        self.enter(&entry, wanted).await?.ok_or_else(gone)
    }

    /// Applies the parts of the gateway's export rule that the hosts cannot. `None` if the directory does not exist.
    async fn enter(&self, entry: &access::Bucket, wanted: Use) -> Result<Option<Bucket>> {
        let began = Instant::now();
        let (fs, mut cred) = (self.gateway.mounts.get(&entry.fs).await?, self.user.cred.clone());
        let mut is_read_only = entry.read_only || entry.snapshot.is_some();
        if let Some(status) = fs.export_rule() {
            let found = status.borrow().clone().map_err(|denial| refusal!(AccessDenied, "{denial}"))?;
            if found.rule.root_squash {
                cred.groups.retain(|group| *group != 0);
                cred.gid = if cred.gid == 0 { NOBODY } else { cred.gid };
            }
            if !found.rule.allows_source(Some(&entry.path)) || !found.rule.lists(&cred) {
                let (rule, remedy) = (found.rule.id, "an administrator can change that with 'forebay fs access'");
                return Err(refusal!(AccessDenied, "export rule {rule} excludes this user or this bucket: {remedy}"));
            }
            is_read_only |= found.rule.read_only;
        }
        if is_read_only && wanted == Use::Write {
            return Err(refusal!(AccessDenied, "bucket '{}' is read-only on this gateway", entry.name));
        }
        let bucket = Bucket::at(&self.gateway, fs, entry, cred).await?;
        bucket.iter().for_each(|bucket| bucket.account.count_request(began));
        Ok(bucket)
    }
}

impl Bucket {
    /// Walks from the filesystem's root to a bucket's directory. `None` if that does not exist.
    pub async fn at(gateway: &Gateway, fs: Mount, entry: &access::Bucket, cred: Cred) -> Result<Option<Self>> {
        let snapshot = entry.snapshot.as_ref().map(|(id, _)| fs.snapshot(*id));
        let root = match &snapshot {
            Some(snapshot) => unless(snapshot.getattr(InodeId::ROOT).await, &[Errno::Stale])?,
            None => Some(fs.getattr(InodeId::ROOT).await?),
        };
        let Some(root) = root else { return Ok(None) };
        let account = gateway.usage.account(&entry.fs, cred.uid);
        let place = (entry.path.as_str().into(), gateway.catalog.get()?);
        let top = Self {
            fs,
            snapshot,
            cred,
            root,
            account,
            is_private: false,
            umask: gateway.umask,
            modes: gateway.catalog.modes(&entry.name),
            place,
        };
        Ok(top.directory(&entry.path).await?.map(|root| Self { root, ..top }))
    }

    /// The same directory for other ids.
    pub fn as_user(&self, cred: Cred) -> Self {
        Self { cred, ..self.clone() }
    }

    /// The same directory for a request that creates an object, and may give it a canned ACL.
    pub fn with_acl(self, headers: &hyper::HeaderMap) -> Self {
        Self { is_private: headers.get_all(CANNED_ACL).iter().any(|acl| acl == "private"), ..self }
    }

    /// A directory below it, as a bucket of its own.
    pub fn below(&self, root: Attr) -> Self {
        Self { root, ..self.clone() }
    }

    /// Whether an administrator has added a bucket for a directory below this one.
    pub fn has_bucket_at(&self, path: &str) -> bool {
        let (top, catalog) = &self.place;
        let path = format!("{top}/{path}");
        catalog.buckets.iter().any(|it| it.fs == self.fs.name() && it.path == path.trim_start_matches('/'))
    }

    pub fn is_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    pub fn file_mode(&self) -> NewMode {
        let private = self.is_private.then_some(0o600);
        self.new_mode(private.or(self.modes.and_then(|modes| modes.file)), 0o666)
    }

    pub fn directory_mode(&self) -> NewMode {
        self.new_mode(self.modes.and_then(|modes| modes.directory), 0o777)
    }

    fn new_mode(&self, own: Option<u16>, usual: u16) -> NewMode {
        own.map_or(NewMode { mode: usual, umask: self.umask }, |mode| NewMode { mode, umask: 0 })
    }

    pub async fn lookup(&self, dir: InodeId, name: &str) -> Result<Option<Attr>> {
        let found = match &self.snapshot {
            Some(snapshot) => snapshot.lookup(&self.cred, dir, name.as_bytes()).await,
            None => self.fs.lookup(&self.cred, dir, name.as_bytes()).await,
        };
        unless(found, &ABSENT)
    }

    pub async fn getattr(&self, ino: InodeId) -> Result<Attr> {
        Ok(match &self.snapshot {
            Some(snapshot) => snapshot.getattr(ino).await?,
            None => self.fs.getattr(ino).await?,
        })
    }

    /// The bucket's directory, and as many directories of a path below it as exist. No symlink is followed.
    pub async fn walk(&self, path: &str) -> Result<Vec<Attr>> {
        let mut found = vec![self.root];
        for name in key::names(path) {
            match self.lookup(found[found.len() - 1].ino, name).await? {
                Some(dir) if dir.kind == FileKind::Directory => found.push(dir),
                _ => break,
            }
        }
        Ok(found)
    }

    pub async fn directory(&self, path: &str) -> Result<Option<Attr>> {
        Ok(self.walk(path).await?.get(key::names(path).count()).copied())
    }

    /// Also fails unless the user may read the inode.
    pub async fn xattr(&self, ino: InodeId, name: &[u8]) -> Result<Option<Bytes>> {
        let value = match &self.snapshot {
            Some(snapshot) => snapshot.getxattr(&self.cred, ino, name).await,
            None => self.fs.getxattr(&self.cred, ino, name).await,
        };
        unless(value, &[Errno::NoData])
    }

    /// Also fails unless the user may read the inode.
    pub async fn record(&self, attr: &Attr) -> Result<Option<Record>> {
        Ok(self.xattr(attr.ino, XATTR).await?.and_then(|bytes| Record::decode(&bytes, attr)))
    }

    /// An inode as an object, if it is one. Fails unless the user may read it.
    pub async fn describe(&self, attr: Attr, is_directory: bool) -> Result<Option<Object>> {
        let record = match (attr.kind, is_directory) {
            (FileKind::Regular, false) => Some(self.record(&attr).await?.unwrap_or_default()),
            (FileKind::Directory, true) => self.record(&attr).await?.filter(|record| !record.is_implicit),
            _ => None,
        };
        Ok(record.map(|record| Object { attr, record }))
    }

    /// Finds an object that the user may read.
    pub async fn object(&self, key: Key<'_>) -> Result<Option<Object>> {
        let Some(dir) = self.directory(key.parent).await? else { return Ok(None) };
        self.object_in(dir.ino, key).await
    }

    pub async fn object_in(&self, dir: InodeId, key: Key<'_>) -> Result<Option<Object>> {
        for _ in 0..crate::files::ATTEMPTS {
            let Some(attr) = self.lookup(dir, key.name).await? else { return Ok(None) };
            // Otherwise it has just been replaced or deleted.
            if let Some(found) = unless(self.describe(attr, key.is_directory).await, &[Errno::NoEntry])? {
                return Ok(found);
            }
        }
        Err(Errno::NoEntry.into())
    }

    pub async fn list(&self, dir: &Attr, from: &[u8], limit: u32) -> std::result::Result<SortedPage, ClientError> {
        match &self.snapshot {
            Some(snapshot) => snapshot.list_sorted(&self.cred, dir, from, limit, XATTR).await,
            None => self.fs.list_sorted(&self.cred, dir, from, limit, XATTR).await,
        }
    }

    /// Reads from a file that is open, or from a snapshot. The client checks no permission here.
    pub async fn read(&self, ino: InodeId, offset: u64, len: u32) -> Result<Vec<Bytes>> {
        let began = Instant::now();
        let pieces = match &self.snapshot {
            Some(snapshot) => snapshot.read(ino, offset, len).await?,
            None => {
                let _ahead = self.fs.read_ahead_of(ino, ByteRange::new(offset, len.into())).await;
                self.fs.read_pieces(ino, offset, len).await?
            }
        };
        self.account.count_read(len.into(), began);
        Ok(pieces)
    }
}
