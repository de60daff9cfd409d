//! Answers `forebay fs purge`. A user sees and restores only the user's own files, and none in a directory that the user
//! cannot enter.

use std::collections::{BTreeSet, HashMap};

use forebay_client::{ClientError, Filesystem};
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{NewNode, RenameHow, SetAttr};
use forebay_wire::purge::{FileList, ListedFile, PurgePolicy, PurgeStatus, Restored, Selection};

use crate::clock::{Clock, Reading};
use crate::pass::{entry, is_listed, terms};
use crate::store::{self, Batch, Entry, Stage, Store};
use crate::walk::{File, LastUse, Skips, Walk, with_use};
use crate::{is_within, names_of, split, unless_gone};

/// The most files, or failures, that a reply names.
const NAMED_MAX: usize = 100_000;

static ROOT: Cred = Cred::ROOT;

/// The stored clock, as it would be after another reading.
async fn clock_of(fs: &Filesystem, store: Option<&Store>) -> Result<Clock, ClientError> {
    let stored = match store {
        Some(store) => store.clock().await?,
        None => None,
    };
    match stored {
        Some(clock) => Ok(clock),
        None => Ok(Clock::starting_at(Reading::take(fs).await?)),
    }
}

fn add(list: &mut FileList, clock: &Clock, (entry, uid): (&Entry, u32), left_s: Option<u64>) {
    list.total.add(1, entry.bytes);
    if list.files.len() < NAMED_MAX {
        let (path, unused_s) = (String::from_utf8_lossy(&entry.path).into_owned(), clock.since(entry.used_s));
        list.files.push(ListedFile { path, uid, bytes: entry.bytes, unused_s, left_s });
    }
}

/// The files that a pass with this policy would list now.
pub async fn dry_run(fs: &Filesystem, policy: &PurgePolicy) -> Result<FileList, ClientError> {
    let (clock, mut list) = (clock_of(fs, Store::find(fs).await?.as_ref()).await?, FileList::default());
    let mut walk = Walk::new(&policy.paths, &policy.exempt_paths, Skips::Protected);
    while let Some(files) = walk.next(fs).await.map_err(|failure| failure.error)? {
        for file in with_use(fs, files).await?.iter().filter(|file| is_listed(policy, &clock, file)) {
            add(&mut list, &clock, (&entry(file), file.attr.uid), Some(policy.notice_s));
        }
    }
    list.files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(list)
}

/// The policy, and for root also its progress.
pub async fn status(fs: &Filesystem, caller: &Cred) -> Result<PurgeStatus, ClientError> {
    let policy = store::policy(fs).await?.filter(|policy| !policy.paths.is_empty());
    let mut status = PurgeStatus { policy, ..PurgeStatus::default() };
    let Some(store) = Store::find(fs).await?.filter(|_| caller.uid == 0) else { return Ok(status) };
    status.last_pass = store.report().await?.map(|report| report.pass);
    let untold = store.batches(None).await?.into_iter().filter(Batch::is_untold);
    status.unmailed_users = BTreeSet::from_iter(untold.map(|batch| batch.uid)).len() as u64;
    Ok(status)
}

/// Goes through the entries that a request selects.
struct Selected<'a> {
    store: Store,
    clock: Clock,
    caller: &'a Cred,
    paths: &'a [String],
    /// Each page with its batch, the last one first.
    pages: Vec<(Batch, InodeId)>,
    /// Whether the caller may see into a directory.
    visible: HashMap<Vec<u8>, bool>,
}

impl<'a> Selected<'a> {
    async fn new(
        fs: &Filesystem,
        caller: &'a Cred,
        (selection, stage): (&'a Selection, Stage),
    ) -> Result<Option<Self>, ClientError> {
        if caller.uid != 0 && selection.uid.is_some_and(|uid| uid != caller.uid) {
            return Err(Errno::NotPermitted.into());
        }
        let Some(store) = Store::find(fs).await? else { return Ok(None) };
        let mut pages = Vec::new();
        for batch in store.batches(if caller.uid == 0 { selection.uid } else { Some(caller.uid) }).await? {
            if batch.record.stage == stage {
                pages.extend(store.pages(&batch).await?.into_iter().map(|page| (batch.clone(), page)));
            }
        }
        pages.reverse();
        let clock = clock_of(fs, Some(&store)).await?;
        Ok(Some(Self { store, clock, caller, paths: &selection.paths, pages, visible: HashMap::new() }))
    }

    async fn next(&mut self) -> Result<Option<(Batch, Vec<Entry>)>, ClientError> {
        let Some((batch, page)) = self.pages.pop() else { return Ok(None) };
        let mut entries = Vec::new();
        for entry in self.store.entries(page).await? {
            // A name that is not UTF-8 is given as the lists show it.
            let shown = String::from_utf8_lossy(&entry.path);
            let is_named = self.paths.is_empty() || self.paths.iter().any(|top| is_within(shown.as_bytes(), top));
            if is_named && self.is_visible(split(&entry.path).0).await? {
                entries.push(entry);
            }
        }
        Ok(Some((batch, entries)))
    }

    async fn is_visible(&mut self, path: &[u8]) -> Result<bool, ClientError> {
        if let Some(known) = self.visible.get(path).copied().or((self.caller.uid == 0).then_some(true)) {
            return Ok(known);
        }
        let is_visible = match resolve(&self.store.fs, self.caller, path).await {
            Err(ClientError::Posix(Errno::Access)) => false,
            Ok(_) | Err(ClientError::Posix(_)) => true,
            Err(error) => return Err(error),
        };
        self.visible.insert(path.to_vec(), is_visible);
        Ok(is_visible)
    }
}

/// The directory at a path, if `cred` may enter it.
async fn resolve(fs: &Filesystem, cred: &Cred, path: &[u8]) -> Result<InodeId, ClientError> {
    let mut dir = InodeId::ROOT;
    for name in names_of(path).chain([&b"."[..]]) {
        dir = fs.lookup(cred, dir, name).await?.ino;
    }
    Ok(dir)
}

/// The listed files that are still unused, and that the policy still covers.
pub async fn due(fs: &Filesystem, caller: &Cred, selection: &Selection) -> Result<FileList, ClientError> {
    let mut list = FileList::default();
    let (Some(mut selected), Some(policy)) =
        (Selected::new(fs, caller, (selection, Stage::Due)).await?, store::policy(fs).await?)
    else {
        return Ok(list);
    };
    let (terms, mut seen) = (terms(fs, &policy).await?, BTreeSet::new());
    selected.pages.retain(|(batch, _)| batch.record.terms == terms && batch.record.is_complete);
    while let Some((batch, entries)) = selected.next().await? {
        let mut files = Vec::new();
        for Entry { path, ino, dir, .. } in entries {
            let is_in = |tops: &[String]| tops.iter().any(|top| is_within(&path, top));
            if is_in(&policy.paths)
                && !is_in(&policy.exempt_paths)
                && let Some(attr) = unless_gone(fs.getattr(ino).await)?.filter(|attr| attr.uid == batch.uid)
            {
                files.push(File { path, attr, dir, last_use: LastUse::default(), recalled: Default::default() });
            }
        }
        for file in with_use(fs, files).await? {
            if is_listed(&policy, &selected.clock, &file) && seen.insert((file.attr.ino, file.dir)) {
                add(&mut list, &selected.clock, (&entry(&file), batch.uid), batch.left_s(&selected.clock));
            }
        }
    }
    list.files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(list)
}

/// The purged files that can be restored.
pub async fn purged(fs: &Filesystem, caller: &Cred, selection: &Selection) -> Result<FileList, ClientError> {
    let mut list = FileList::default();
    let Some(mut selected) = Selected::new(fs, caller, (selection, Stage::Purged)).await? else { return Ok(list) };
    while let Some((batch, entries)) = selected.next().await? {
        for entry in &entries {
            if selected.store.find_kept(&batch, entry).await?.is_some() {
                add(&mut list, &selected.clock, (entry, batch.uid), batch.left_s(&selected.clock));
            }
        }
    }
    list.files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(list)
}

/// Moves purged files back, or to their paths `below` another directory. Of several with one path, the newest returns.
/// Nothing is replaced.
pub async fn restore(
    fs: &Filesystem,
    caller: &Cred,
    selection: &Selection,
    below: &str,
) -> Result<Restored, ClientError> {
    let mut done = Restored::default();
    let Some(mut selected) = Selected::new(fs, caller, (selection, Stage::Purged)).await? else { return Ok(done) };
    while let Some((batch, entries)) = selected.next().await? {
        for entry in &entries {
            let Some((bin, file)) = selected.store.find_kept(&batch, entry).await? else { continue };
            let placed = Entry { path: [below.as_bytes(), &entry.path].concat(), ..entry.clone() };
            match put_back(fs, caller, &placed, (bin, &file)).await {
                Ok(()) => done.restored.add(1, entry.bytes),
                Err(error @ ClientError::Posix(_)) => {
                    done.failed.add(1, entry.bytes);
                    let path = String::from_utf8_lossy(&entry.path);
                    done.errors.extend((done.errors.len() < NAMED_MAX).then(|| format!("{path}: {error}")));
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(done)
}

/// Moves a file from its directory in the store to its old path.
pub(crate) async fn put_back(
    fs: &Filesystem,
    caller: &Cred,
    entry: &Entry,
    (bin, file): (InodeId, &Attr),
) -> Result<(), ClientError> {
    let ((path, name), (_, kept_as)) = (split(&entry.path), entry.kept_at.as_ref().ok_or(Errno::NoEntry)?);
    let mut dir = entry.dir;
    if unless_gone(resolve(fs, caller, path).await)? != Some(dir) {
        dir = if caller.uid == 0 {
            make_path_as_root(fs, file, (path, name)).await?
        } else {
            make_path(fs, caller, (path, name)).await?
        };
    }
    // The directory may have got another quota meanwhile.
    for ino in [bin, file.ino] {
        fs.quota().charge_like(ino, dir).await?;
    }
    fs.rename(&ROOT, (bin, kept_as.as_bytes()), (dir, name), RenameHow::NoReplace).await
}

/// Returns the directory at `path` if `owner` could create `name` in it. The removed directories may have been private.
async fn make_path(fs: &Filesystem, owner: &Cred, (path, name): (&[u8], &[u8])) -> Result<InodeId, ClientError> {
    let mut dir = InodeId::ROOT;
    for name in names_of(path) {
        dir = fs.make_dir(owner, dir, name, 0o700).await?.ino;
    }
    fs.create(owner, dir, name, NewNode::File, 0o600, true).await?;
    fs.unlink(&ROOT, dir, name).await.map(|_| dir)
}

/// Also makes the directories that the file's owner could not, and gives them to that owner. Another user may have put a
/// directory there to get at the file, so that one is used only if the owner could create the file in it.
async fn make_path_as_root(fs: &Filesystem, file: &Attr, (path, name): (&[u8], &[u8])) -> Result<InodeId, ClientError> {
    let mut dir = fs.getattr(InodeId::ROOT).await?;
    for name in names_of(path) {
        dir = match fs.lookup(&ROOT, dir.ino, name).await {
            Err(ClientError::Posix(Errno::NoEntry)) => {
                let made = fs.mkdir(&ROOT, dir.ino, name, 0o700).await?.ino;
                fs.set(&ROOT, made, SetAttr { uid: Some(file.uid), gid: Some(file.gid), ..SetAttr::default() }).await?
            }
            Ok(found) if found.kind != FileKind::Directory => return Err(Errno::NotDirectory.into()),
            found => found?,
        };
    }
    if [0, file.uid].contains(&dir.uid) {
        return Ok(dir.ino);
    }
    make_path(fs, &Cred { uid: file.uid, gid: file.gid, groups: Vec::new() }, (path, name)).await
}
