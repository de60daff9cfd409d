//! Removes a tree, depth first. A repeated run continues with whatever is left.
//!
//! A user can move other users' directories into a tree of their own. So this removes only what the owner of the top
//! directory could remove. If anything is left, the top directory is renamed.

mod batches;

use forebay_client::Listing;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{DirEntry, RenameHow};
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use self::batches::Batches;
use super::error::is_gone;
use super::task::Work;

/// Files unlinked concurrently.
const CONCURRENCY: usize = 16;
/// Entries per `readdir` request.
const PAGE: u32 = 512;
/// A directory with this many files in one page is emptied in [`batches`].
const LARGE_FILES: usize = 256;
/// Maximum retries for a directory that gains new entries while it is being emptied.
const ROUNDS: u32 = 8;

/// A directory on the traversal stack.
struct Level {
    parent: InodeId,
    name: Vec<u8>,
    ino: InodeId,
    path: String,
    rounds: u32,
    below: Vec<DirEntry>,
    /// The entries that have not been read yet.
    rest: Option<Listing>,
    /// Whether [`batches`] have been tried.
    is_batched: bool,
    rights: Rights,
    /// Whether it has an entry that must stay.
    is_kept: bool,
}

/// Who removes a directory's entries.
#[derive(Clone, PartialEq, Eq)]
enum Rights {
    /// Root, and so it does in all directories below.
    Tree,
    /// Root, because the tree's owner owns the directory and could make it writable.
    Owned,
    /// The tree's owner.
    As(Cred),
}

impl Rights {
    fn cred(&self) -> &Cred {
        static ROOT: Cred = Cred::ROOT;
        if let Self::As(cred) = self { cred } else { &ROOT }
    }

    /// The rights in a subdirectory, for a tree with this `top`.
    fn below(&self, top: &Attr, is_top: bool, dir: &Attr) -> Self {
        // Only root can have put it there: moving a directory needs write permission on it.
        let is_roots = is_top && dir.uid == 0 && dir.mode & 0o022 == 0;
        match self {
            Self::Tree => Self::Tree,
            _ if is_roots => Self::Tree,
            _ if dir.uid == top.uid => Self::Owned,
            _ => Self::As(Cred { uid: top.uid, gid: top.gid, groups: Vec::new() }),
        }
    }
}

fn is_refused(error: &TierError) -> bool {
    matches!(error, TierError::Filesystem { errno: Errno::Access | Errno::NotPermitted, .. })
}

impl Level {
    fn new(parent: InodeId, name: Vec<u8>, ino: InodeId, above: &str, rights: Rights) -> Self {
        let path = forebay_tier::name::join(above, &String::from_utf8_lossy(&name));
        let (below, rest) = (Vec::new(), Some(Listing::with_attrs(ino, PAGE)));
        Self { parent, name, ino, path, rounds: 0, below, rest, is_batched: false, rights, is_kept: false }
    }
}

/// Removes a directory entry and everything below it.
pub(crate) async fn run(work: &Work, parent: InodeId, name: &str) -> Result<(), TierError> {
    let found = work.retry_on_fs(name, |fs| async move { fs.lookup(&Cred::ROOT, parent, name.as_bytes()).await });
    let attr: Attr = match found.await {
        Err(error) if is_gone(&error) => return Ok(()),
        found => found?,
    };
    if attr.kind != FileKind::Directory {
        return unlink(work, &Cred::ROOT, (parent, name.as_bytes()), name, Some(attr)).await;
    }
    let rights = if attr.uid == 0 { Rights::Tree } else { Rights::Owned };
    let mut levels = vec![Level::new(parent, name.as_bytes().to_vec(), attr.ino, "", rights)];
    let mut batches = Batches::default();
    while let Some((level, above)) = levels.split_last_mut() {
        if let Some(entry) = level.below.pop() {
            let next = enter(work, level, entry, (&attr, above.is_empty())).await?;
            levels.extend(next);
        } else if let Some(at) = level.rest {
            empty(work, level, at, &mut batches).await?;
        } else if let Some(above) = above.last_mut() {
            if remove_directory(work, above.rights.cred(), level).await? {
                above.is_kept |= level.is_kept;
                levels.pop();
            }
        } else if remove_directory(work, &Cred::ROOT, level).await? {
            return if level.is_kept { set_aside(work, level).await } else { Ok(()) };
        }
    }
    Ok(())
}

/// Returns the level of a subdirectory, unless it is gone or out of reach.
async fn enter(
    work: &Work,
    level: &mut Level,
    entry: DirEntry,
    (top, is_top): (&Attr, bool),
) -> Result<Option<Level>, TierError> {
    let (cred, dir, name) = (level.rights.cred(), level.ino, &entry.name[..]);
    match work.retry_on_fs(&level.path, |fs| async move { fs.lookup(cred, dir, name).await }).await {
        Ok(attr) if attr.kind == FileKind::Directory => {
            let rights = level.rights.below(top, is_top, &attr);
            return Ok(Some(Level::new(dir, name.to_vec(), attr.ino, &level.path, rights)));
        }
        Err(error) if is_refused(&error) => level.is_kept = true,
        Err(error) if !is_gone(&error) => return Err(error),
        _ => {}
    }
    Ok(None)
}

/// Renames the top directory, so that its name is free.
async fn set_aside(work: &Work, top: &Level) -> Result<(), TierError> {
    let kept = format!("{}.kept-{}", top.path, top.ino.0);
    tracing::warn!("{} has files of other users that its owner cannot remove; it is now {kept}", top.path);
    let (from, to) = ((top.parent, &top.name[..]), (top.parent, kept.as_bytes()));
    let rename =
        |fs: forebay_client::Filesystem| async move { fs.rename(&Cred::ROOT, from, to, RenameHow::NoReplace).await };
    match work.retry_on_fs(&top.path, rename).await {
        Err(error) if !is_gone(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Unlinks the files in one page of a directory, and queues its subdirectories.
async fn empty(work: &Work, level: &mut Level, at: Listing, batches: &mut Batches) -> Result<(), TierError> {
    let (cred, dir) = (level.rights.cred(), level.ino);
    let read = |fs: forebay_client::Filesystem| async move { fs.tree().as_user(cred).read(at).await };
    let (entries, rest) = match work.retry_on_fs(&level.path, read).await {
        Err(error) if is_gone(&error) || is_refused(&error) => (Vec::new(), None),
        page => page?,
    };
    let (below, files): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.kind == FileKind::Directory);
    if files.len() >= LARGE_FILES && !level.is_batched {
        level.is_batched = true;
        batches.unlink_files(work, cred, dir).boxed().await;
        // The next call reads what is left of this page.
        return Ok(());
    }
    (level.below, level.rest) = (below, rest);
    let path = &level.path;
    let unlinking = files.into_iter().map(|entry| {
        let unlinking = async move {
            let path = forebay_tier::name::join(path, &String::from_utf8_lossy(&entry.name));
            unlink(work, cred, (dir, &entry.name), &path, entry.attr).await
        };
        unlinking.boxed()
    });
    let mut unlinked = stream::iter(unlinking).buffer_unordered(CONCURRENCY).boxed();
    while let Some(result) = unlinked.next().await {
        match result {
            Err(error) if is_refused(&error) && cred.uid != 0 => level.is_kept = true,
            result => result?,
        }
    }
    Ok(())
}

/// Unlinks a file. `attr` is `None` if the listing had no attributes for it, because a session holds an exclusive lease
/// on it.
async fn unlink(
    work: &Work,
    cred: &Cred,
    (parent, name): (InodeId, &[u8]),
    path: &str,
    attr: Option<Attr>,
) -> Result<(), TierError> {
    let attr = match attr {
        Some(attr) => attr,
        None => match work.retry_on_fs(path, |fs| async move { fs.lookup(&Cred::ROOT, parent, name).await }).await {
            Err(error) if is_gone(&error) => return Ok(()),
            found => found?,
        },
    };
    let counted = work.found_stored(&attr);
    match work.retry_on_fs(path, |fs| async move { fs.unlink(cred, parent, name).await }).await {
        Err(error) if !is_gone(&error) => Err(error),
        _ => {
            counted.finish();
            Ok(())
        }
    }
}

/// Removes a directory as `cred`, or marks it as kept. Returns `false` if it has gained new entries, which must be
/// removed first.
async fn remove_directory(work: &Work, cred: &Cred, level: &mut Level) -> Result<bool, TierError> {
    if level.is_kept {
        return Ok(true);
    }
    let (parent, name) = (level.parent, level.name.as_slice());
    match work.retry_on_fs(&level.path, |fs| async move { fs.rmdir(cred, parent, name).await }).await {
        Err(TierError::Filesystem { errno: Errno::NotEmpty, .. }) if level.rounds < ROUNDS => {
            level.rounds += 1;
            level.rest = Some(Listing::with_attrs(level.ino, PAGE));
            return Ok(false);
        }
        // The tree's owner may be unable to list it.
        Err(TierError::Filesystem { errno: Errno::NotEmpty, .. }) if level.rights.cred().uid != 0 => {
            level.is_kept = true
        }
        Err(error) if is_refused(&error) && cred.uid != 0 => level.is_kept = true,
        Err(error) if !is_gone(&error) => return Err(error),
        _ => {}
    }
    Ok(true)
}
