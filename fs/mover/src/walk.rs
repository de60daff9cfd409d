//! Walks a tree depth first, one page of entries at a time, ahead of the visitors that process the entries.

use std::collections::VecDeque;

use forebay_client::Listing;
use forebay_tier::hold;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::DirEntry;
use forebay_wire::tier::{TierError, TierUser};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt};
use tokio::sync::mpsc;

use super::error::is_gone;
use super::task::Work;

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
/// Entries per `readdir` request.
const PAGE: u32 = 512;
/// Maximum entries queued for the visitors.
const AHEAD: usize = 4096;
/// Entries visited concurrently.
const CONCURRENCY: usize = 16;

/// An entry found by the walk. A directory comes after its contents.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// Path below the root; empty for the root itself.
    pub path: String,
    /// Whether `path` is exact. False if one of its components is not UTF-8.
    pub exact: bool,
    pub attr: Attr,
    /// Modes of the directories from the root down to the one that contains it.
    pub parents: Vec<u16>,
}

/// Options of a walk.
#[derive(Clone)]
pub(crate) struct WalkOptions {
    /// The credentials for reading directories.
    pub cred: Cred,
    /// Whether to skip directories that have a hold, and report them as failures.
    pub respect_holds: bool,
    /// Whether directories have the [mode of their copy](copy_mode), in place of their own.
    pub for_copy: bool,
    /// Whether to skip other users' files, and the directories that `cred` cannot read.
    pub only_own: bool,
}

impl WalkOptions {
    /// Everything, as it is.
    pub const ROOT: Self = Self { cred: Cred::ROOT, respect_holds: false, for_copy: false, only_own: false };

    /// The files of one user. Root has all.
    pub fn own(user: TierUser) -> Self {
        Self { only_own: user.uid != 0, cred: Cred::of_user(user.uid, user.gid, user.groups), ..Self::ROOT }
    }
}

/// A directory on the walk's stack.
struct Level {
    found: Found,
    page: VecDeque<DirEntry>,
    rest: Option<Listing>,
}

/// Visits `root` and everything below it, with bounded concurrency. `visit` reports its own failures.
pub(crate) async fn each<'a>(
    work: &'a Work,
    root: Attr,
    how: WalkOptions,
    visit: impl Fn(Found) -> BoxFuture<'a, ()> + Send,
) -> Result<(), TierError> {
    each_entered(work, root, how, &|_| true, visit).await
}

/// Like [`each`], but skips a directory and its contents unless `enters` accepts its path.
pub(crate) async fn each_entered<'a>(
    work: &'a Work,
    root: Attr,
    how: WalkOptions,
    enters: &(dyn Fn(&str) -> bool + Sync),
    visit: impl Fn(Found) -> BoxFuture<'a, ()> + Send,
) -> Result<(), TierError> {
    let (sender, receiver) = mpsc::channel(AHEAD);
    let found = stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) });
    let walking = walk(work, root, how, enters, sender).boxed();
    let visiting = found.for_each_concurrent(CONCURRENCY, visit).boxed();
    let (walked, ()) = futures::join!(walking, visiting);
    walked
}

async fn walk(
    work: &Work,
    root: Attr,
    how: WalkOptions,
    enters: &(dyn Fn(&str) -> bool + Sync),
    sender: mpsc::Sender<Found>,
) -> Result<(), TierError> {
    let mut levels = Vec::new();
    let mut next = Some(Found { path: String::new(), exact: true, attr: root, parents: Vec::new() });
    loop {
        match next.take() {
            Some(found) if found.attr.kind == FileKind::Directory && !enters(&found.path) => {}
            Some(mut found) if found.attr.kind == FileKind::Directory => match enter(work, &how, &mut found).await {
                Ok(()) => {
                    let rest = Some(Listing::with_attrs(found.attr.ino, PAGE));
                    levels.push(Level { found, page: VecDeque::new(), rest });
                }
                Err(error) => work.failed(error),
            },
            Some(found) if how.only_own && found.attr.uid != how.cred.uid => {}
            Some(found) => drop(sender.send(found).await),
            None => {}
        }
        let Some(level) = levels.last_mut() else { return Ok(()) };
        if level.page.is_empty() {
            fill(work, &how, level).await;
        }
        match level.page.pop_front() {
            Some(entry) => {
                next = entry_found(work, level, entry).await?;
                if let Some(found) = &mut next {
                    found.parents = levels.iter().map(|level| level.found.attr.mode).collect();
                }
            }
            None if level.rest.is_none() => {
                if let Some(level) = levels.pop() {
                    drop(sender.send(level.found).await);
                }
            }
            None => {}
        }
    }
}

/// Returns the mode for a copy that `cred` makes of a file or directory. The copy has no ACL, and a directory's has the
/// copier's group, so the mode keeps out the users whom those kept out.
pub(crate) async fn copy_mode(work: &Work, cred: &Cred, path: &str, attr: &Attr) -> Result<u16, TierError> {
    let (mut mode, ino) = (attr.mode, attr.ino);
    if attr.acl {
        let get = |fs: forebay_client::Filesystem| async move { fs.getxattr(&Cred::ROOT, ino, ACCESS_ACL).await };
        match work.retry_on_fs(path, get).await {
            Ok(acl) => mode &= forebay_meta::plain_mode(mode, &acl),
            Err(TierError::Filesystem { errno: Errno::NoData, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    if attr.kind == FileKind::Directory && cred.uid != 0 && attr.gid != cred.gid {
        mode = forebay_meta::mode_in_other_group(mode);
    }
    Ok(mode)
}

/// Prepares to read a directory. Fails if a hold forbids that.
async fn enter(work: &Work, how: &WalkOptions, found: &mut Found) -> Result<(), TierError> {
    if how.for_copy {
        found.attr.mode = copy_mode(work, &how.cred, &found.path, &found.attr).await?;
    }
    if !how.respect_holds {
        return Ok(());
    }
    match holder(work, &found.path, found.attr.ino).await {
        Ok(Some(holder)) => Err(TierError::Held { path: found.path.clone(), holder }),
        Ok(None) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the job that has a hold on an inode, if any.
pub(crate) async fn holder(work: &Work, path: &str, ino: InodeId) -> Result<Option<String>, TierError> {
    let names = work.retry_on_fs(path, |fs| async move { fs.listxattr(&Cred::ROOT, ino).await }).await?;
    Ok(hold::holder(names.iter().map(|name| &name[..])))
}

/// Reads the next page of a directory, if any. An unreadable directory fails the task, but the walk continues.
async fn fill(work: &Work, how: &WalkOptions, level: &mut Level) {
    let Some(at) = level.rest.take() else { return };
    let (cred, dir, owner) = (&how.cred, level.found.attr.ino, level.found.attr.uid);
    let read = |fs: forebay_client::Filesystem| async move {
        // Listing needs only read permission, but the files of another user's directory also need search permission.
        if at.is_at_start() && cred.uid != 0 && cred.uid != owner {
            fs.lookup(cred, dir, b".").await?;
        }
        fs.tree().as_user(cred).read(at).await
    };
    match work.retry_on_fs(&level.found.path, read).await {
        Ok((entries, rest)) => (level.page, level.rest) = (entries.into(), rest),
        Err(error) if is_gone(&error) => {}
        Err(TierError::Filesystem { errno: Errno::Access, .. }) if how.only_own => {}
        Err(error) => work.failed(error),
    }
}

async fn entry_found(work: &Work, level: &Level, entry: DirEntry) -> Result<Option<Found>, TierError> {
    let name = String::from_utf8_lossy(&entry.name);
    let path = forebay_tier::name::join(&level.found.path, &name);
    let exact = level.found.exact && std::str::from_utf8(&entry.name).is_ok();
    let ino = entry.ino;
    let attr = match entry.attr {
        Some(attr) => attr,
        None => match work.retry_on_fs(&path, |fs| async move { fs.getattr(ino).await }).await {
            Ok(attr) => attr,
            Err(error) if is_gone(&error) => return Ok(None),
            Err(error) => return Err(error),
        },
    };
    Ok(Some(Found { path, exact, attr, parents: Vec::new() }))
}

/// The attributes of a task's root.
pub(crate) async fn root(work: &Work, ino: InodeId) -> Result<Attr, TierError> {
    work.retry_on_fs(&ino.to_string(), |fs| async move { fs.getattr(ino).await }).await
}
