//! Copies one file to its object and verifies the copy. This part of an export runs on any host.

use std::sync::Mutex;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_object::file::is_same_file;
use forebay_object::{Modes, ObjectMeta, PutMode, PutOptions, Tier, same_etag};
use forebay_tier::export::{READ_BACK_MAX_BYTES, may_read};
use forebay_tier::hashes::{BlockDigest, Hashes};
use forebay_tier::manifest::FileEntry;
use forebay_tier::pieces::pieces;
use forebay_tier::{metadata, share};
use forebay_types::{Attr, ByteRange, Errno, Extent, InodeId, TierId};
use forebay_wire::tier::{TierError, TierUser};
use futures::future::FutureExt;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};

use super::parts::LargeFile;
use super::{cred_of, digest_of};
use crate::lock;
use crate::task::{FileProgress, Work};
use crate::transfer::{PIECE_BYTES, Subject, window};

/// The settings that all files of an export share.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Upload {
    pub tier: TierId,
    pub as_user: Option<TierUser>,
    pub overwrites: bool,
    /// For [`Tier::as_writer`].
    pub writer: Option<u64>,
}

/// A file to copy.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct UploadFile {
    pub size_bytes: u64,
    pub attr: Attr,
    pub key: String,
    /// Its path in the manifest and in messages.
    pub shown: String,
    /// [`Modes::file`].
    pub mode: u16,
    /// [`Modes::directories`].
    pub directories: Vec<u16>,
    /// [`Modes::group`].
    pub group: Option<u32>,
    /// Whether the object is the file's source and equals it. Files may be pinned to it, so it is not written again.
    #[serde(default)]
    pub is_unchanged: bool,
    /// Whether the object is an earlier copy of the same output, and so is replaced.
    #[serde(default)]
    pub is_outdated: bool,
    /// An object that may have the same contents, with its key as the path.
    #[serde(default)]
    pub same_as: Option<FileEntry>,
}

/// A copied file's entry in the manifest.
pub(crate) type Uploaded = FileEntry;

/// Copies a file, and counts it in the task.
pub(crate) async fn upload(work: &Work, how: &Upload, file: &UploadFile) -> Result<Uploaded, TierError> {
    let counted = work.found_stored(&file.attr);
    let tier = work.retry(|| work.tier(how.tier)).await?.as_user(how.as_user.as_ref()).as_writer(how.writer);
    let subject = Subject { work, path: &file.shown, ino: file.attr.ino };
    let copy = Copying { tier: &tier, how, file, subject };
    copy.check_readable().await?;
    let (attr, object, hashes) = match copy.attempt_spread(&counted).boxed().await {
        Ok(Some(copied)) => copied,
        Err(error) if !error.is_transient() => return Err(error),
        Ok(None) | Err(_) => work.retry(|| copy.attempt(&counted)).await?,
    };
    counted.finish();
    let (path, size, etag) = (file.shown.clone(), object.size_bytes, object.etag);
    let (blake3, blocks) = (hashes.blake3(), hashes.blocks_text());
    Ok(FileEntry { path, size, etag, blake3, blocks, mode: file.mode, mtime: attr.mtime })
}

/// A copy in progress.
struct Copying<'a> {
    tier: &'a Tier,
    how: &'a Upload,
    file: &'a UploadFile,
    subject: Subject<'a>,
}

impl Copying<'_> {
    /// Fails unless the user may read the file. Only the filesystem can evaluate an access control list.
    async fn check_readable(&self) -> Result<(), TierError> {
        let (user, Subject { work, path, ino }) = (self.how.as_user.as_ref(), self.subject);
        if self.file.attr.acl {
            let cred = &cred_of(user);
            let open = |fs: Filesystem| async move {
                fs.open(cred, ino, true, false).await?;
                fs.release(ino).await
            };
            return work.retry_on_fs(path, open).await;
        }
        if may_read(&self.file.attr, user) {
            return Ok(());
        }
        Err(TierError::Filesystem { path: path.to_owned(), errno: Errno::Access })
    }

    /// Returns the file's attributes as they are now. Fails if it is incomplete.
    async fn current(&self) -> Result<Attr, TierError> {
        let (attr, _) = self.subject.look(ByteRange::new(0, 1)).await?;
        let Subject { work, path, .. } = self.subject;
        if attr.xattrs && work.retry_on_fs(path, |fs: Filesystem| async move { fs.is_incomplete(&attr).await }).await? {
            return Err(TierError::NotCopyable {
                path: path.into(),
                reason: forebay_wire::xattr::INCOMPLETE_REASON.into(),
            });
        }
        Ok(attr)
    }

    fn put_options(&self, attr: &Attr) -> PutOptions {
        let UploadFile { mode, directories, group, .. } = self.file;
        let replaces = self.how.overwrites || self.file.is_outdated || self.file.same_as.is_some();
        PutOptions {
            size_hint: Some(attr.size),
            mode: if replaces { PutMode::Overwrite } else { PutMode::Create },
            owner: self.how.as_user.clone(),
            modes: Modes { file: *mode, directories: directories.clone(), group: *group, mtime: Some(attr.mtime) },
            metadata: metadata::encode(*mode, attr.mtime),
        }
    }

    /// Like [`Self::attempt`], from all hosts. Returns `None` if this host has to send the file itself. It also does so
    /// after a failed upload, because a single reader can finish a file that keeps changing, and knows what to report.
    async fn attempt_spread(
        &self,
        counted: &FileProgress<'_>,
    ) -> Result<Option<(Attr, ObjectMeta, Hashes)>, TierError> {
        let (file, stores) = (self.file, &self.subject.work.stores);
        let may_be_stored = file.is_unchanged || file.same_as.is_some();
        if file.size_bytes <= share::BYTES_MAX || may_be_stored {
            return Ok(None);
        }
        let Ok(_permit) = stores.spread_uploads.try_acquire() else { return Ok(None) };
        let attr = self.current().await?;
        let Some(part_bytes) = self.tier.spread_part_bytes(attr.size).filter(|_| attr.size > share::BYTES_MAX) else {
            return Ok(None);
        };
        let large = LargeFile { subject: self.subject, attr, tier: self.how.tier, key: &file.key, part_bytes };
        let written = large.upload(self.tier, &self.put_options(&attr), counted).await;
        counted.keep();
        match written {
            Ok((put, hashes)) => self.confirm(attr, put, hashes).await.map(Some),
            Err(error) => {
                tracing::debug!(%error, "the hosts have not uploaded a file together, so one sends it");
                Ok(None)
            }
        }
    }

    /// Copies the file as it is now, and verifies the copy. Returns its attributes, its object and its hashes.
    async fn attempt(&self, counted: &FileProgress<'_>) -> Result<(Attr, ObjectMeta, Hashes), TierError> {
        let UploadFile { size_bytes, key, .. } = self.file;
        let _turn = self.subject.work.stores.up.acquire(self.how.tier, *size_bytes).await;
        counted.set(0);
        let attr = self.current().await?;
        if self.file.is_unchanged {
            let reason = "it or its file has changed during the export: export again".to_owned();
            return self.accept(attr, TierError::Verify { url: self.tier.url(key), reason }).await;
        }
        let options = self.put_options(&attr);
        if let Some(old) = self.file.same_as.as_ref().filter(|old| old.size > 0)
            && let hashes = hashes_of_file(self.subject, attr).await?
            && hashes.blake3() == old.blake3
        {
            match self.copy_in_store(old, options.modes.clone()).await {
                Ok(copy) => return Ok((attr, copy, hashes)),
                Err(error) => tracing::debug!(%error, "the store has not copied an unchanged file, so it is sent"),
            }
        }
        let digest = Mutex::new(BlockDigest::new(ByteRange::new(0, attr.size)));
        let data = contents(self.subject, attr)
            .inspect_ok(|bytes| {
                lock(&digest).update(bytes);
                counted.add(bytes.len() as u64, 0);
            })
            .boxed();
        let put = match self.tier.put_with(key, data, options).await {
            Err(exists @ TierError::Exists { .. }) => return self.accept(attr, exists).await,
            put => put?,
        };
        counted.add(0, attr.size);
        let hashes = lock(&digest).finish();
        self.confirm(attr, put, hashes).await
    }

    /// Verifies an object that has just been written. Returns like [`Self::attempt`].
    async fn confirm(
        &self,
        attr: Attr,
        put: ObjectMeta,
        hashes: Hashes,
    ) -> Result<(Attr, ObjectMeta, Hashes), TierError> {
        match self.verify(&put, attr.size, &hashes.blake3()).await {
            // A share of a host that was taken for dead may have written the same file.
            Err(TierError::Changed { url, .. }) => {
                self.accept(attr, TierError::Verify { url, reason: "another writer has replaced it".to_owned() }).await
            }
            verified => verified.map(|()| (attr, put, hashes)),
        }
    }

    async fn copy_in_store(&self, old: &FileEntry, modes: Modes) -> Result<ObjectMeta, TierError> {
        let copy = self.tier.copy((&old.path, &old.etag), &self.file.key, modes).await?;
        self.verify(&copy, old.size, &old.blake3).await?;
        // Unlike an object store, a filesystem may have no checksums, and would pass damage on to every generation.
        if old.size > READ_BACK_MAX_BYTES
            && !self.tier.is_object_store()
            && digest_of(self.tier, &copy).await? != old.blake3
        {
            return Err(TierError::Verify { url: self.tier.url(&old.path), reason: "it differs from its hash".into() });
        }
        Ok(copy)
    }

    /// Fails with [`TierError::Changed`] if the object is no longer the one that was written.
    async fn verify(&self, put: &ObjectMeta, size_bytes: u64, digest: &str) -> Result<(), TierError> {
        let url = || self.tier.url(&put.key);
        let is_read_back = (1..=READ_BACK_MAX_BYTES).contains(&size_bytes);
        // An object store checks the ETag, and so the size, with the read.
        if !(is_read_back && self.tier.is_object_store()) {
            let there = self.tier.head(&put.key).await?;
            if there.size_bytes != size_bytes {
                let reason = format!("it has {} bytes instead of {size_bytes}", there.size_bytes);
                return Err(TierError::Verify { url: url(), reason });
            }
            if !(same_etag(&there.etag, &put.etag) || is_same_file(&there.etag, &put.etag)) {
                return Err(TierError::Changed { url: url(), expected: put.etag.clone(), found: there.etag });
            }
        }
        if !is_read_back {
            return Ok(());
        }
        match digest_of(self.tier, &ObjectMeta { size_bytes, ..put.clone() }).await {
            Ok(found) if found == digest => Ok(()),
            Ok(_) | Err(TierError::Invalid { .. }) => {
                Err(TierError::Verify { url: url(), reason: "the data read back differs from the data written".into() })
            }
            Err(error) => Err(error),
        }
    }

    /// Accepts an existing object if it has the file's contents, which means that an earlier attempt wrote it. Returns
    /// `refusal` otherwise.
    async fn accept(&self, attr: Attr, refusal: TierError) -> Result<(Attr, ObjectMeta, Hashes), TierError> {
        let there = match self.tier.head(&self.file.key).await {
            // A directory, a symlink or another user's private file has the name.
            Err(TierError::Missing { .. } | TierError::Forbidden { .. }) => return Err(refusal),
            there => there?,
        };
        if there.size_bytes != attr.size {
            return Err(refusal);
        }
        let hashes = hashes_of_file(self.subject, attr).await?;
        if digest_of(self.tier, &there).await? != hashes.blake3() {
            return Err(refusal);
        }
        Ok((attr, there, hashes))
    }
}

/// Streams a file's data at the version in `attr`, one window of extents at a time. Fails if the file changes
/// meanwhile.
fn contents<'a>(subject: Subject<'a>, attr: Attr) -> BoxStream<'a, Result<Bytes, TierError>> {
    let whole = ByteRange::new(0, attr.size);
    stream::try_unfold(0, move |at| async move {
        if at >= whole.end() {
            return Ok(None);
        }
        let window = window(whole, at);
        let (mut now, extents): (Attr, Vec<Extent>) = subject.look(window).await?;
        // They may have come in several replies, and only the first is known to be of that version.
        if extents.len() > 1 {
            (now, _) = subject.look(ByteRange::new(0, 1)).await?;
        }
        if now.version != attr.version {
            return Err(subject.again());
        }
        let bytes = subject.bytes(pieces(&extents, window, PIECE_BYTES));
        Ok(Some((bytes, window.end())))
    })
    .try_flatten()
    .boxed()
}

/// The hashes of a file at the version in `attr`.
pub(crate) async fn hashes_of_file(subject: Subject<'_>, attr: Attr) -> Result<Hashes, TierError> {
    let (mut digest, mut data) = (BlockDigest::new(ByteRange::new(0, attr.size)), contents(subject, attr));
    while let Some(bytes) = data.next().await {
        digest.update(&bytes?);
    }
    Ok(digest.finish())
}

/// BLAKE3 of a file's current version, in hexadecimal, with retries.
pub(crate) async fn current_digest(work: &Work, path: &str, ino: InodeId) -> Result<String, TierError> {
    digest_of_start(work, path, ino, u64::MAX).await
}

/// The same for at most the first `bytes`.
pub(super) async fn digest_of_start(work: &Work, path: &str, ino: InodeId, bytes: u64) -> Result<String, TierError> {
    let subject = Subject { work, path, ino };
    work.retry(|| async move {
        let attr = subject.look(ByteRange::new(0, 1)).await?.0;
        hashes_of_file(subject, Attr { size: attr.size.min(bytes), ..attr }).await.map(|hashes| hashes.blake3())
    })
    .await
}
