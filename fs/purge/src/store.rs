//! The purge's records and the purged files, which only root can reach.
//!
//! ```text
//! /.forebay/purge                      attributes: the clock, and the report of the last pass
//!   <uid>/<batch>                      attributes: the batch's record, and whether its owner was notified
//!     page-<n>                         some of its entries, as JSON
//!     <n>/<name>                       its purged files, charged to their directory quota
//! ```
//!
//! A batch has the files of one owner that one pass has listed, or has purged. Pages are stored inline, so that purging
//! works on a full filesystem.

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem, wall_clock};
use forebay_types::limits::INLINE_MAX;
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, FileKind, InodeId, Location};
use forebay_wire::meta::{DirEntry, NewContent, XattrWhen};
use forebay_wire::purge::{PurgePass, PurgePolicy, XATTR};
use forebay_wire::tier::TierError;
use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::clock::Clock;
use crate::unless_gone;

/// The store's directory.
pub const PATH: &str = "/.forebay/purge";
/// These are outside `trusted.forebay.*`, so that they go with their directories through a restore and a clone.
const CLOCK_XATTR: &str = "trusted.forebay-purge-clock";
const REPORT_XATTR: &str = "trusted.forebay-purge-report";
const RECORD_XATTR: &str = "trusted.forebay-purge";
const TOLD_XATTR: &str = "trusted.forebay-purge-told";
/// Files that are moved or removed concurrently.
pub(crate) const CONCURRENCY: usize = 16;

static ROOT: Cred = Cred::ROOT;

async fn get<T: DeserializeOwned>(fs: &Filesystem, ino: InodeId, name: &str) -> Result<Option<T>, ClientError> {
    let value = unless_gone(fs.getxattr(&ROOT, ino, name.as_bytes()).await)?;
    value.map(|value| decode(&value, name)).transpose()
}

fn decode<T: DeserializeOwned>(value: &[u8], what: &str) -> Result<T, ClientError> {
    let unreadable = |error| TierError::Invalid { reason: format!("cannot read the purge's record {what}: {error}") };
    Ok(serde_json::from_slice(value).map_err(unreadable)?)
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("strings and numbers always serialize")
}

async fn set(fs: &Filesystem, ino: InodeId, name: &str, value: &impl Serialize) -> Result<(), ClientError> {
    fs.setxattr(&ROOT, ino, name.as_bytes(), &encode(value), XattrWhen::Always).await
}

/// The filesystem's policy. One without paths is turned off.
pub async fn policy(fs: &Filesystem) -> Result<Option<PurgePolicy>, ClientError> {
    get(fs, InodeId::ROOT, XATTR).await
}

/// The last pass.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Report {
    /// What it did.
    pub pass: PurgePass,
    /// The policy that it applied.
    pub policy: PurgePolicy,
}

/// An open store.
#[derive(Clone)]
pub struct Store {
    pub(crate) fs: Filesystem,
    dir: InodeId,
}

impl Store {
    /// Opens the store, if there is one.
    pub async fn find(fs: &Filesystem) -> Result<Option<Self>, ClientError> {
        let mut dir = InodeId::ROOT;
        for (name, forbidden) in [(".forebay", 0o022), ("purge", 0o077)] {
            let Some(attr) = unless_gone(fs.lookup(&ROOT, dir, name.as_bytes()).await)? else { return Ok(None) };
            if attr.kind != FileKind::Directory || attr.uid != 0 || attr.mode & forbidden != 0 {
                let reason =
                    format!("'{name}' in {PATH} is not a directory of root alone: move it, or correct its mode");
                return Err(TierError::Invalid { reason }.into());
            }
            dir = attr.ino;
        }
        Ok(Some(Self { fs: fs.clone(), dir }))
    }

    /// Opens the store, and creates it first if necessary.
    pub async fn open(fs: &Filesystem) -> Result<Self, ClientError> {
        if let Some(store) = Self::find(fs).await? {
            return Ok(store);
        }
        let parent = fs.make_dir(&ROOT, InodeId::ROOT, b".forebay", 0o755).await?.ino;
        fs.make_dir(&ROOT, parent, b"purge", 0o700).await?;
        Self::find(fs).await?.ok_or(Errno::NoEntry.into())
    }

    /// The stored clock.
    pub async fn clock(&self) -> Result<Option<Clock>, ClientError> {
        Ok(get(&self.fs, self.dir, CLOCK_XATTR).await?.flatten())
    }

    /// Stores the clock, or forgets it.
    pub async fn set_clock(&self, clock: Option<&Clock>) -> Result<(), ClientError> {
        set(&self.fs, self.dir, CLOCK_XATTR, &clock).await
    }

    /// The report of the last pass.
    pub async fn report(&self) -> Result<Option<Report>, ClientError> {
        get(&self.fs, self.dir, REPORT_XATTR).await
    }

    pub(crate) async fn set_report(&self, report: &Report) -> Result<(), ClientError> {
        set(&self.fs, self.dir, REPORT_XATTR, report).await
    }

    async fn list(&self, dir: InodeId) -> Result<Vec<DirEntry>, ClientError> {
        Ok(unless_gone(self.fs.list(&ROOT, dir).await)?.unwrap_or_default())
    }

    /// The batches of one owner or of all, the newest of each owner first.
    pub async fn batches(&self, owner: Option<u32>) -> Result<Vec<Batch>, ClientError> {
        let (policy, mut all) = (policy(&self.fs).await?, Vec::new());
        let needs_mail = policy.as_ref().is_none_or(|policy| policy.sends_mail);
        for user in self.list(self.dir).await? {
            let uid = String::from_utf8_lossy(&user.name).parse().ok();
            let Some(uid) = uid.filter(|uid| owner.is_none_or(|owner| owner == *uid)) else { continue };
            for DirEntry { ino: dir, name, .. } in self.list(user.ino).await? {
                // Setting that attribute is a batch's last change.
                let told = match get::<bool>(&self.fs, dir, TOLD_XATTR).await? {
                    Some(was_mailed) if was_mailed || !needs_mail => unless_gone(self.fs.getattr(dir).await)?,
                    _ => None,
                };
                // In this order, a batch that is told again shows no old wait.
                let record: Record = get(&self.fs, dir, RECORD_XATTR).await?.unwrap_or_default();
                let told_s = told.map(|attr| attr.ctime.secs + 1);
                let wait_s = match policy.as_ref().filter(|_| record.stage == Stage::Purged) {
                    // What a mail has promised holds until the next mail.
                    Some(policy) if needs_mail => policy.grace_s.max(record.wait_s),
                    Some(policy) => policy.grace_s,
                    None => record.wait_s,
                };
                all.push(Batch { uid, record, told_s, wait_s, dir, place: (user.ino, name), pages: 0 });
            }
        }
        all.sort_by_key(|batch| (batch.uid, -batch.record.made_s));
        Ok(all)
    }

    pub(crate) async fn new_batch(&self, uid: u32, record: Record) -> Result<Batch, ClientError> {
        let parent = self.fs.make_dir(&ROOT, self.dir, uid.to_string().as_bytes(), 0o700).await?.ino;
        let name = Bytes::from(Cluster::new_task_id()?.to_string());
        let dir = self.fs.mkdir(&ROOT, parent, &name, 0o700).await?.ino;
        set(&self.fs, dir, RECORD_XATTR, &record).await?;
        Ok(Batch { uid, wait_s: record.wait_s, record, told_s: None, dir, place: (parent, name), pages: 0 })
    }

    /// Appends entries, each of which must [fit](Entry::fits).
    pub(crate) async fn append(&self, batch: &mut Batch, mut entries: &[Entry]) -> Result<(), ClientError> {
        while !entries.is_empty() {
            let mut size = 1;
            let fitting = entries.iter().take_while(|entry| {
                size += encode(entry).len() + 1;
                size <= INLINE_MAX
            });
            let page;
            (page, entries) = entries.split_at(fitting.count().max(1));
            let bytes = Bytes::from(encode(&page));
            let size = bytes.len() as u64;
            let extents = vec![Extent { range: ByteRange::new(0, size), location: Location::Inline(bytes) }];
            let content = NewContent { uid: 0, gid: 0, mtime: wall_clock(), size, extents, sealed: false };
            batch.pages += 1;
            self.fs.mover().import(batch.dir, format!("page-{}", batch.pages).as_bytes(), 0o600, content).await?;
        }
        Ok(())
    }

    /// The files with a batch's entries.
    pub(crate) async fn pages(&self, batch: &Batch) -> Result<Vec<InodeId>, ClientError> {
        let all = self.list(batch.dir).await?;
        Ok(all.iter().filter(|entry| entry.kind == FileKind::Regular).map(|entry| entry.ino).collect())
    }

    pub(crate) async fn entries(&self, page: InodeId) -> Result<Vec<Entry>, ClientError> {
        let bytes = unless_gone(self.fs.read_all(page, INLINE_MAX as u32).await)?;
        bytes.map_or(Ok(Vec::new()), |bytes| decode(&bytes, &page.to_string()))
    }

    /// The directories with a batch's purged files.
    pub(crate) async fn bins(&self, batch: &Batch) -> Result<Vec<DirEntry>, ClientError> {
        let all = self.list(batch.dir).await?;
        Ok(all.into_iter().filter(|entry| entry.kind == FileKind::Directory).collect())
    }

    /// A purged file's directory in the store, and its attributes, unless it has left the store or has never arrived.
    pub(crate) async fn find_kept(&self, batch: &Batch, entry: &Entry) -> Result<Option<(InodeId, Attr)>, ClientError> {
        let (fs, Some((bin, name))) = (&self.fs, &entry.kept_at) else { return Ok(None) };
        let Some(bin) = unless_gone(fs.lookup(&ROOT, batch.dir, bin.as_bytes()).await)? else { return Ok(None) };
        Ok(unless_gone(fs.lookup(&ROOT, bin.ino, name.as_bytes()).await)?.map(|attr| (bin.ino, attr)))
    }

    /// The files and bytes that a batch keeps for a restore.
    pub(crate) async fn kept(&self, batch: &Batch) -> Result<(u64, u64), ClientError> {
        let (mut files, mut bytes) = (0, 0);
        for bin in self.bins(batch).await? {
            for entry in self.list(bin.ino).await? {
                let attr = match entry.attr {
                    None => unless_gone(self.fs.getattr(entry.ino).await)?,
                    attr => attr,
                };
                (files, bytes) = (files + 1, bytes + attr.map_or(0, |attr| attr.allocated_bytes));
            }
        }
        Ok((files, bytes))
    }

    /// Marks a batch as complete, so that its owner can be notified.
    pub(crate) async fn complete(&self, batch: &mut Batch) -> Result<(), ClientError> {
        batch.record.is_complete = true;
        set(&self.fs, batch.dir, RECORD_XATTR, &batch.record).await
    }

    /// Begins a batch's wait. One that begins without a mail counts only while the policy needs none.
    pub async fn set_told(&self, batch: &Batch, was_mailed: bool) -> Result<(), ClientError> {
        unless_gone(set(&self.fs, batch.dir, TOLD_XATTR, &was_mailed).await).map(drop)
    }

    /// Has the owner notified of another wait, which begins then.
    pub(crate) async fn tell_again(&self, batch: &mut Batch, wait_s: u64) -> Result<(), ClientError> {
        batch.record.is_complete = false;
        set(&self.fs, batch.dir, RECORD_XATTR, &batch.record).await?;
        self.fs.removexattr(&ROOT, batch.dir, TOLD_XATTR.as_bytes()).await?;
        batch.record.wait_s = wait_s;
        self.complete(batch).await
    }

    /// Removes a batch with its purged files. Fails if it holds something that no pass has meant to purge.
    pub(crate) async fn remove(&self, batch: &Batch) -> Result<(), ClientError> {
        for bin in self.bins(batch).await? {
            let mut files = self.list(bin.ino).await?;
            files.retain(|file| file.name.starts_with(format!("{}.", file.ino.0).as_bytes()));
            self.unlink_all(bin.ino, files).await?;
            unless_gone(self.fs.rmdir(&ROOT, batch.dir, &bin.name).await)?;
        }
        self.unlink_all(batch.dir, self.list(batch.dir).await?).await?;
        unless_gone(self.fs.rmdir(&ROOT, batch.place.0, &batch.place.1).await).map(drop)
    }

    async fn unlink_all(&self, dir: InodeId, files: Vec<DirEntry>) -> Result<(), ClientError> {
        let unlink =
            |file: DirEntry| async move { unless_gone(self.fs.unlink(&ROOT, dir, &file.name).await).map(drop) };
        stream::iter(files).map(unlink).buffer_unordered(CONCURRENCY).try_collect().await
    }
}

/// What a batch's files wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// They are in their places, and will be purged.
    #[default]
    Due,
    /// They are in the store, and will be removed.
    Purged,
}

/// A batch's record. The default stands for a batch whose creation was interrupted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Record {
    /// What its files wait for.
    pub stage: Stage,
    /// When its pass began.
    pub made_s: i64,
    /// The wait that the owner is notified of.
    pub wait_s: u64,
    /// The policy's age and the filesystem's last restore. A list does not count if either has changed.
    pub terms: (u64, String),
    pub files: u64,
    pub bytes: u64,
    /// Whether it gets no more files.
    pub is_complete: bool,
}

/// Some files of one owner.
#[derive(Clone, Debug)]
pub struct Batch {
    pub uid: u32,
    pub record: Record,
    /// When the owner was notified.
    pub told_s: Option<i64>,
    /// For how long its files wait from then on, under the current policy.
    pub(crate) wait_s: u64,
    pub(crate) dir: InodeId,
    /// Its directory's parent and name.
    place: (InodeId, Bytes),
    /// The pages that this process has written.
    pages: u32,
}

impl Batch {
    /// Seconds until its files take their next step; `None` while the owner has not been notified.
    pub fn left_s(&self, clock: &Clock) -> Option<u64> {
        self.told_s.map(|told_s| self.wait_s.saturating_sub(clock.since(told_s)))
    }

    /// Whether it waits for a mail.
    pub fn is_untold(&self) -> bool {
        self.record.is_complete && self.told_s.is_none()
    }
}

/// One name of a file in a batch.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Entry {
    #[serde(with = "text_or_bytes")]
    pub path: Vec<u8>,
    pub ino: InodeId,
    pub dir: InodeId,
    pub bytes: u64,
    /// Its last use.
    pub used_s: i64,
    /// The directory and the name that a purged file is moved to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_at: Option<(String, String)>,
}

impl Entry {
    /// Whether it fits into a page, also with a place.
    pub fn fits(&self) -> bool {
        encode(self).len() + 128 <= INLINE_MAX
    }
}

mod text_or_bytes {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(path: &[u8], out: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(path) {
            Ok(text) => text.serialize(out),
            Err(_) => path.serialize(out),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        bytes::Bytes::deserialize(from).map(Vec::from)
    }
}
