//! Export: files are copied to plain objects, each is verified, then the manifest is written, and last the marker.
//!
//! `source` finds what has to be copied, and `commit` chooses the destination and writes manifest and marker. An export
//! succeeds only if every file was copied, because the stager then removes the job's scratch.

mod commit;
mod source;

use std::collections::HashSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_object::{Modes, ObjectMeta, PutMode, Tier};
use forebay_tier::export::{Digest, Keys, READ_BACK_MAX_BYTES, may_read, set_aside};
use forebay_tier::manifest::{Author, DirectoryEntry, FileEntry, Manifest, SymlinkEntry};
use forebay_tier::pieces::pieces;
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, FileKind, InodeId, TierId};
use forebay_wire::tier::{Conflict, Delivery, TierError, TierUser};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};

use self::commit::Destination;
use self::source::{Item, Source, View};
use super::lock;
use super::task::{FileProgress, Work};
use super::transfer::{PIECE_BYTES, Subject, window};

/// The destination and options of an export. The fields are those of [`Delivery`].
pub(super) struct ExportTarget {
    pub tier: TierId,
    pub prefix: String,
    pub as_user: Option<TierUser>,
    pub conflict: Conflict,
    pub manifest: String,
    pub marker: String,
    pub label: String,
    pub id: String,
    /// Empty if the export has no alternative names to fall back on.
    pub tag: String,
}

impl ExportTarget {
    fn cred(&self) -> Cred {
        let cred = |user: &TierUser| Cred { uid: user.uid, gid: user.gid, groups: user.groups.clone() };
        self.as_user.as_ref().map_or(Cred::ROOT, cred)
    }

    fn author(&self) -> Author {
        Author { label: self.label.clone(), id: self.id.clone() }
    }

    /// Returns the path of a result below the destination.
    fn place(&self, path: &str) -> String {
        set_aside(path, [&self.manifest, &self.marker])
    }
}

/// An export in progress.
struct Export<'a> {
    work: &'a Work,
    tier: &'a Tier,
    to: &'a ExportTarget,
    keys: &'a Keys,
    manifest: Mutex<Manifest>,
    /// The permission bits of those who may read every file, and so the manifest with its names and hashes.
    readers: AtomicU16,
}

/// Exports a file, or everything below a directory. Links are recorded and not followed.
pub(super) async fn run(work: &Work, root: InodeId, to: ExportTarget) -> Result<(), TierError> {
    let source = Source::at(work, to.cred(), root).await?;
    if source.kind() != FileKind::Directory && forebay_tier::name::trim(&to.prefix).is_empty() {
        return Err(TierError::Invalid { reason: "an export of a file needs a prefix: it is the object's key".into() });
    }
    export(work, &source, "", &to).await
}

/// Exports an output of a job.
pub(super) async fn deliver(work: &Work, delivery: Delivery) -> Result<(), TierError> {
    let Delivery { view, view_path, path, tier, prefix, as_user, conflict, manifest, marker, label, id, tag, .. } =
        delivery;
    let to = ExportTarget { tier, prefix, as_user: Some(as_user), conflict, manifest, marker, label, id, tag };
    let source = Source::in_view(work, to.cred(), View { ino: view, path: view_path }, &path).await?;
    export(work, &source, &to.place(forebay_tier::name::split(&path).1), &to).await
}

/// `name` is what a single file is called in a destination directory.
async fn export(work: &Work, source: &Source<'_>, name: &str, to: &ExportTarget) -> Result<(), TierError> {
    let tier = work.retry(|| work.tier(to.tier)).await?.as_user(to.as_user.as_ref());
    let destination = Destination::choose(work, &tier, to, source, name).await?;
    let manifest = Mutex::new(Manifest { id: to.id.clone(), ..Manifest::new(&to.label) });
    let export = Export { work, tier: &tier, to, keys: &destination.keys, manifest, readers: 0o044.into() };
    // Checked before anything is written, so that an earlier job's results are not mixed with a part of this job's.
    let taken = destination.files_of_another().await?;
    let (export, taken) = (&export, &taken);
    if !taken.is_empty() {
        source.each(&|path, item| Box::pin(export.check_free(taken, path, item))).await?;
    }
    if !work.task.has_failures() {
        source.each(&|path, item| Box::pin(export.visit(path, item))).await?;
    }
    if work.task.has_failures() {
        return Ok(());
    }
    let manifest = std::mem::take(&mut *lock(&export.manifest));
    destination.commit(manifest, 0o600 | export.readers.load(Ordering::Relaxed)).await
}

/// BLAKE3 of an object, in hexadecimal.
async fn digest_of(tier: &Tier, object: &ObjectMeta) -> Result<String, TierError> {
    let mut digest = Digest::default();
    let mut at = 0;
    while at < object.size_bytes {
        let range = ByteRange::new(at, PIECE_BYTES.min(object.size_bytes - at));
        digest.update(&tier.get_range(&object.key, &object.etag, range).await?);
        at = range.end();
    }
    Ok(digest.text())
}

impl Export<'_> {
    /// Fails if a file would go to one of the `taken` paths and the object still exists.
    async fn check_free(&self, taken: &HashSet<String>, path: String, item: Item) -> Result<(), TierError> {
        let path = self.to.place(&path);
        if !matches!(item, Item::File(..)) || !taken.contains(self.keys.shown(&path)) {
            return Ok(());
        }
        let key = self.keys.file(&path);
        match self.work.retry(|| self.tier.head(&key)).await {
            Ok(_) => Err(TierError::Exists { url: self.tier.url(&key) }),
            Err(TierError::Missing { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn visit(&self, path: String, item: Item) -> Result<(), TierError> {
        let placed = self.to.place(&path);
        let shown = self.keys.shown(&placed).to_owned();
        match item {
            Item::File(attr, parents) => {
                return self.file(&attr, self.modes(&attr, parents), &self.keys.file(&placed), shown).await;
            }
            Item::Link { target, resolves_to } => {
                let resolves_to = resolves_to.map(|path| self.to.place(&path));
                lock(&self.manifest).symlinks.push(SymlinkEntry { path: shown, target, resolves_to });
            }
            Item::EmptyDirectory { mode } => {
                lock(&self.manifest).directories.push(DirectoryEntry { path: shown, mode })
            }
            Item::Special => lock(&self.manifest).special_files.push(shown),
        }
        Ok(())
    }

    /// Returns the permissions of a file's copy, which must not admit more users than the file does.
    fn modes(&self, attr: &Attr, directories: Vec<u16>) -> Modes {
        // With an ACL, which is not copied, the group bits are its mask and not the group's permissions.
        let file = if attr.acl { attr.mode & (0o707 | ((attr.mode & 0o007) << 3)) } else { attr.mode };
        let group = self.to.as_user.as_ref().filter(|user| user.gid != attr.gid).map(|_| attr.gid);
        let readers = directories.iter().fold(file, |readers, mode| readers & ((mode & 0o011) << 2));
        let other_group = group.is_some() && readers & 0o004 == 0;
        self.readers.fetch_and(if other_group { 0 } else { readers }, Ordering::Relaxed);
        Modes { file, directories, group }
    }

    /// Fails unless the user may read the file. Only the filesystem can evaluate an access control list.
    async fn check_readable(&self, attr: &Attr, path: &str) -> Result<(), TierError> {
        let (cred, ino) = (&self.to.cred(), attr.ino);
        if attr.acl {
            let open = |fs: Filesystem| async move {
                fs.open(cred, ino, true, false).await?;
                fs.release(ino).await
            };
            return self.work.retry_on_fs(path, open).await;
        }
        if may_read(attr, self.to.as_user.as_ref()) {
            return Ok(());
        }
        Err(TierError::Filesystem { path: path.to_owned(), errno: Errno::Access })
    }

    async fn file(&self, attr: &Attr, modes: Modes, key: &str, shown: String) -> Result<(), TierError> {
        let counted = self.work.found_stored(attr);
        self.check_readable(attr, &shown).await?;
        let subject = Subject { work: self.work, path: &shown, ino: attr.ino };
        let (attr, object, digest) = self.work.retry(|| self.copy(subject, key, &modes, &counted)).await?;
        counted.finish();
        lock(&self.manifest).files.push(FileEntry {
            path: shown,
            size: object.size_bytes,
            etag: object.etag,
            blake3: digest,
            mode: attr.mode,
            mtime: attr.mtime,
        });
        Ok(())
    }

    /// Copies a file as it is now, and verifies the copy.
    async fn copy(
        &self,
        subject: Subject<'_>,
        key: &str,
        modes: &Modes,
        counted: &FileProgress<'_>,
    ) -> Result<(Attr, ObjectMeta, String), TierError> {
        let _turn = self.work.stores.up.acquire().await;
        counted.set(0);
        let (attr, _) = subject.look(ByteRange::new(0, 1)).await?;
        let digest = Mutex::new(Digest::default());
        let data = contents(subject, attr)
            .inspect_ok(|bytes| {
                lock(&digest).update(bytes);
                counted.add(bytes.len() as u64, bytes.len() as u64);
            })
            .boxed();
        let mode = match self.to.conflict {
            Conflict::Fail | Conflict::Version => PutMode::Create,
            Conflict::Overwrite => PutMode::Overwrite,
        };
        let user = self.to.as_user.as_ref();
        let put = match self.tier.put_with_modes(key, data, Some(attr.size), mode, user, modes.clone()).await {
            Err(TierError::Exists { url }) => return self.accept(subject, attr, key, url).await,
            put => put?,
        };
        let digest = lock(&digest).text();
        let there = self.tier.head(key).await?;
        let verify = |reason: String| TierError::Verify { url: self.tier.url(key), reason };
        if there.size_bytes != attr.size {
            return Err(verify(format!("it has {} bytes instead of {}", there.size_bytes, attr.size)));
        }
        if there.etag != put.etag {
            return Err(verify("another writer has replaced it".to_owned()));
        }
        if attr.size <= READ_BACK_MAX_BYTES && digest_of(self.tier, &there).await? != digest {
            return Err(verify("the data read back differs from the data written".to_owned()));
        }
        Ok((attr, there, digest))
    }

    /// Accepts an existing object if it has the file's contents, which means that an earlier attempt wrote it.
    async fn accept(
        &self,
        subject: Subject<'_>,
        attr: Attr,
        key: &str,
        url: String,
    ) -> Result<(Attr, ObjectMeta, String), TierError> {
        let there = match self.tier.head(key).await {
            // A directory, or another user's private file, has the name.
            Err(TierError::Missing { .. } | TierError::Forbidden { .. }) => return Err(TierError::Exists { url }),
            there => there?,
        };
        if there.size_bytes != attr.size {
            return Err(TierError::Exists { url });
        }
        let mut digest = Digest::default();
        let mut data = contents(subject, attr);
        while let Some(bytes) = data.next().await {
            digest.update(&bytes?);
        }
        let digest = digest.text();
        if digest_of(self.tier, &there).await? != digest {
            return Err(TierError::Exists { url });
        }
        Ok((attr, there, digest))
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
        let (now, extents): (Attr, Vec<Extent>) = subject.look(window).await?;
        if now.version != attr.version {
            return Err(subject.again());
        }
        let bytes = subject.bytes(pieces(&extents, window, PIECE_BYTES));
        Ok(Some((bytes, window.end())))
    })
    .try_flatten()
    .boxed()
}
