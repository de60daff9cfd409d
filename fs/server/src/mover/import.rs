//! Import: creates a file for each object. It writes only metadata, and the data stays in the cold tier.
//!
//! Import is idempotent: it skips an existing file from the same object. A file from another version of the object is
//! an error, because a dataset must not mix versions.

use std::collections::HashMap;

use forebay_object::{ObjectMeta, Tier};
use forebay_tier::import::{Existing, Selection, directory_mode, existing, extents};
use forebay_tier::name;
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId, TierId};
use forebay_wire::meta::{NewContent, SetAttr};
use forebay_wire::tier::{TierError, TierUser};
use futures::future::FutureExt;
use futures::stream::StreamExt;

use super::recall::recorded;
use super::task::Work;
use super::transfer::Subject;

/// Files created concurrently.
const CONCURRENCY: usize = 16;
/// Capacity of the directory cache. Beyond it, directories are looked up again.
const DIRECTORIES_KEPT: usize = 16_384;

/// The owner of the created files and directories, the files' mode, and whether the files are immutable.
#[derive(Clone, Copy)]
pub(super) struct Ownership {
    pub uid: u32,
    pub gid: u32,
    pub mode: u16,
    pub sealed: bool,
}

/// An import in progress.
struct Import<'a> {
    work: &'a Work,
    tier_id: TierId,
    tier: Tier,
    into: InodeId,
    owner: Ownership,
    selection: Selection,
    directories: tokio::sync::Mutex<HashMap<String, InodeId>>,
}

/// Imports the objects below a prefix, or the one object it names.
pub(super) async fn run(
    work: &Work,
    into: InodeId,
    (tier_id, prefix): (TierId, &str),
    owner: Ownership,
    user: Option<&TierUser>,
    (include, exclude): (&[String], &[String]),
) -> Result<(), TierError> {
    let selection = Selection::parse(include, exclude)?;
    let tier = work.retry(|| work.tier(tier_id)).await?.as_user(user);
    if let Some(user) = user {
        work.retry(|| tier.check_access(user, name::trim(prefix), false)).await?;
    }
    let import = Import { work, tier_id, tier, into, owner, selection, directories: tokio::sync::Mutex::default() };
    match work.retry(|| single(&import.tier, prefix)).await? {
        Some(object) => {
            let name = name::split(&object.key).1.to_owned();
            import.object(object, &name).await;
            Ok(())
        }
        None => work.retry(|| import.listing(prefix, user)).await,
    }
}

/// Returns the single object that `prefix` names, or `None` if it can only be a directory.
pub(super) async fn single(tier: &Tier, prefix: &str) -> Result<Option<ObjectMeta>, TierError> {
    if prefix.is_empty() || prefix.ends_with('/') {
        return Ok(None);
    }
    match tier.head(prefix).await {
        Ok(object) => Ok(Some(object)),
        // A directory is not an object, and the backends report that with different errors.
        Err(TierError::Missing { .. } | TierError::BadName { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

impl Import<'_> {
    /// Imports everything below the prefix. After a transient failure the caller restarts it from the beginning.
    async fn listing(&self, prefix: &str, user: Option<&TierUser>) -> Result<(), TierError> {
        self.work.task.change(forebay_tier::progress::Account::start_over);
        let mut listed = false;
        let mut broken_off = None;
        let found = self.tier.list(name::trim(prefix), user).filter_map(|found| {
            listed = true;
            futures::future::ready(match found {
                Ok(object) => Some(object),
                Err(error) => {
                    if error.is_transient() || matches!(error, TierError::Missing { .. }) {
                        broken_off = Some(error);
                    } else {
                        self.work.failed(error);
                    }
                    None
                }
            })
        });
        let selected = found.filter_map(|object| {
            let relative = name::below(prefix, &object.key).filter(|relative| self.selection.takes(relative));
            let relative = relative.map(str::to_owned);
            futures::future::ready(relative.map(|relative| (object, relative)))
        });
        let imported = selected.for_each_concurrent(CONCURRENCY, |(object, relative)| {
            async move { self.object(object, &relative).await }.boxed()
        });
        imported.boxed().await;
        match broken_off {
            Some(error) => Err(error),
            // S3 has no directories, so an empty listing means that the prefix does not exist.
            None if !listed && self.tier.url("").starts_with("s3:") => {
                Err(TierError::Missing { url: self.tier.url(prefix) })
            }
            None => Ok(()),
        }
    }

    async fn object(&self, object: ObjectMeta, relative: &str) {
        let counted = self.work.found(object.size_bytes);
        match self.work.retry(|| self.file(&object, relative)).await {
            Ok(()) => counted.finish(),
            Err(error) => self.work.failed(error),
        }
    }

    async fn file(&self, object: &ObjectMeta, relative: &str) -> Result<(), TierError> {
        let url = self.tier.url(&object.key);
        let parts = name::components(relative, &url)?;
        let Some((file, directories)) = parts.split_last() else { return Ok(()) };
        let parent = self.directory(directories, &url).await?;
        let content = NewContent {
            uid: self.owner.uid,
            gid: self.owner.gid,
            mtime: object.mtime,
            size: object.size_bytes,
            sealed: self.owner.sealed,
            extents: extents(self.tier_id, &object.key, &object.etag, object.size_bytes),
        };
        let mode = self.owner.mode;
        let made = self
            .work
            .on_fs(relative, |fs| async move { fs.mover().import(parent, file.as_bytes(), mode, content).await })
            .await;
        let made = match made {
            Err(TierError::Filesystem { errno: Errno::NoEntry | Errno::Stale, .. }) => {
                // A cached directory has been removed. Look it up again on the retry.
                self.directories.lock().await.clear();
                return Err(TierError::Filesystem { path: relative.to_owned(), errno: Errno::Again });
            }
            made => made?,
        };
        if made.created { Ok(()) } else { self.compare(object, relative, &made.attr, url).await }
    }

    /// Checks that an existing file was imported from this object.
    async fn compare(&self, object: &ObjectMeta, relative: &str, attr: &Attr, url: String) -> Result<(), TierError> {
        let subject = Subject { work: self.work, path: relative, ino: attr.ino };
        let (mut found, mut record) = (Vec::new(), None);
        if attr.kind == FileKind::Regular && attr.size > 0 {
            // Any byte identifies the source, and the first is the quickest to look up.
            found = subject.look(ByteRange::new(0, 1)).await?.1;
            record = recorded(&subject).await?;
        }
        let wanted = (self.tier_id, object.key.as_str(), object.etag.as_str(), object.size_bytes);
        match existing(attr, &found, record.as_ref(), wanted) {
            Existing::Same => Ok(()),
            Existing::Changed(expected) => Err(TierError::Changed { url, expected, found: object.etag.clone() }),
            Existing::Directory => Err(both(url)),
            Existing::Foreign => Err(TierError::Filesystem { path: relative.to_owned(), errno: Errno::Exists }),
        }
    }

    /// Returns the directory at the path `names` below the import's root, creating it if necessary.
    async fn directory(&self, names: &[&str], url: &str) -> Result<InodeId, TierError> {
        // Serialized: files in a listing mostly share a directory, and the first one creates it for the others.
        let mut known = self.directories.lock().await;
        let mut at = self.into;
        let mut path = String::new();
        for name in names {
            path = name::join(&path, name);
            if let Some(ino) = known.get(&path) {
                at = *ino;
                continue;
            }
            at = self.make_directory(at, name, &path, url).await?;
            if known.len() >= DIRECTORIES_KEPT {
                known.clear();
            }
            known.insert(path.clone(), at);
        }
        Ok(at)
    }

    async fn make_directory(&self, parent: InodeId, name: &str, path: &str, url: &str) -> Result<InodeId, TierError> {
        let Ownership { uid, gid, mode, .. } = self.owner;
        let mode = directory_mode(mode);
        let made = self
            .work
            .on_fs(path, |fs| async move {
                let attr = fs.make_dir(&Cred::ROOT, parent, name.as_bytes(), mode).await?;
                // A directory still owned by root is new, or was left by an import that stopped at this point.
                if attr.uid == 0 && (attr.uid, attr.gid) != (uid, gid) {
                    let set = SetAttr { uid: Some(uid), gid: Some(gid), ..SetAttr::default() };
                    return fs.set(&Cred::ROOT, attr.ino, set).await;
                }
                Ok(attr)
            })
            .await;
        match made {
            Ok(attr) => Ok(attr.ino),
            Err(TierError::Filesystem { errno: Errno::NotDirectory, .. }) => Err(both(url.to_owned())),
            Err(error) => Err(error),
        }
    }
}

fn both(url: String) -> TierError {
    TierError::BadName { url, reason: "part of its key is a file and a directory at once".to_owned() }
}
