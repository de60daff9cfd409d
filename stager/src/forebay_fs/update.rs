//! Brings a directory of a workspace up to date with a source that was imported into a private directory.
//!
//! [`plan`] compares the two, and removes from the import all that need not be fetched. After the recall, [`apply`] clones
//! the rest and renames it into place, so that each file appears whole. Every name in the workspace is read and changed
//! with the user's rights. Each copy has a [`Stamp`], which tells a change of the source from one in the workspace.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, absent_is_none};
use forebay_tier::import::Selection;
use forebay_tier::name;
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId, Location};
use forebay_wire::meta::{RenameHow, XattrWhen};
use forebay_wire::tier::{SPARSE_XATTR, TierError};
use futures::future::{FutureExt, try_join_all};
use serde::{Deserialize, Serialize};

use super::calls::Calls;
use super::trees::cred_of;
use super::{ForebayFs, ROOT};
use crate::fs::{FsError, Placement};

/// The attribute that holds a [`Stamp`].
const STAMP_XATTR: &[u8] = b"trusted.forebay-copy";
/// Files that are compared or changed concurrently.
const CONCURRENCY: usize = 32;

/// What is copied, and where to.
pub(crate) struct Update<'a> {
    /// The import.
    pub from: InodeId,
    pub url: &'a str,
    /// The patterns of the import.
    pub selection: Selection,
    /// With `replaces`, files that were changed or created in the workspace are replaced too.
    pub to: Placement<'a>,
    /// Whether the unchanged copies of files that the source lacks are removed.
    pub deletes: bool,
}

/// The size and the modification time of a file.
type State = (u64, i64, u32);

fn state_of(attr: &Attr) -> State {
    (attr.size, attr.mtime.secs, attr.mtime.nanos)
}

/// Where a copy came from, and what it was like.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    /// A digest of the source's URL.
    source: String,
    /// A digest of the object's ETag, or of a symlink's target.
    version: String,
    state: State,
}

fn digest(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..32].to_owned()
}

/// The result of the comparison.
#[derive(Default)]
pub(crate) struct Plan {
    /// The bytes to fetch, with holes.
    pub bytes: u64,
    /// The files and symlinks to copy, by path.
    copies: Vec<(String, Stamp)>,
    /// Further names of those files, each with the first.
    links: Vec<(String, String)>,
    /// What may be replaced or removed, for as long as it stays in this state.
    outdated: HashMap<InodeId, State>,
    /// The names to remove, the directories before what is in them.
    removed: Vec<(InodeId, Bytes, FileKind)>,
    /// The paths at which something else is in the way.
    pub conflicts: Vec<String>,
}

/// A name in the import, in the workspace, or in both.
struct Pair {
    name: Bytes,
    new: Option<(Attr, Stamp)>,
    old: Option<(Attr, Option<Stamp>)>,
    /// Whether both are symlinks with one target, or files with one size and time.
    is_alike: bool,
}

impl Update<'_> {
    /// Whether files of the source with equal ETags are hard links of each other.
    fn has_links(&self) -> bool {
        self.url.starts_with("file:")
    }

    fn source(&self) -> String {
        digest(self.url.trim_end_matches('/').as_bytes())
    }

    async fn version(&self, fs: &Filesystem, attr: &Attr) -> Result<String, ClientError> {
        if attr.kind == FileKind::Symlink {
            return Ok(digest(&fs.readlink(&ROOT, attr.ino).await?));
        }
        if attr.kind != FileKind::Regular || attr.size == 0 {
            return Ok(String::new());
        }
        let (_, extents) = fs.mover().extents_of(attr.ino, ByteRange::new(0, 1)).await?;
        let Some(Location::Object(object)) = extents.first().map(|extent| &extent.location) else {
            return Err(Errno::Io.into());
        };
        // A file's ETag has its time, size, inode and owner, may then name its directory, and ends with its change time.
        let fields: Vec<&str> = object.etag.split('-').collect();
        Ok(digest(
            match &fields[..] {
                [time, size, inode, owner, .., changed] if self.has_links() => {
                    [*time, size, inode, owner, changed].join("-")
                }
                _ => object.etag.clone(),
            }
            .as_bytes(),
        ))
    }

    async fn pair(
        &self,
        fs: &Filesystem,
        name: Bytes,
        (new, old): (Option<InodeId>, Option<InodeId>),
    ) -> Result<Pair, ClientError> {
        let mut pair = Pair { name, new: None, old: None, is_alike: false };
        if let Some(ino) = new {
            let attr = fs.getattr(ino).await?;
            let version = self.version(fs, &attr).await?;
            pair.new = Some((attr, Stamp { source: self.source(), version, state: state_of(&attr) }));
        }
        let Some(ino) = old else { return Ok(pair) };
        let Some(attr) = forebay_client::unless_gone(fs.getattr(ino).await)? else { return Ok(pair) };
        let stamp = match fs.getxattr(&ROOT, ino, STAMP_XATTR).await {
            Err(ClientError::Posix(Errno::NoData)) => None,
            stored => serde_json::from_slice(&stored?).ok(),
        };
        pair.is_alike = match pair.new.as_ref().filter(|(new, _)| new.kind == attr.kind) {
            Some((_, new)) if attr.kind == FileKind::Symlink => self.version(fs, &attr).await? == new.version,
            Some((_, new)) => new.state == state_of(&attr),
            None => false,
        };
        Ok(Pair { old: Some((attr, stamp)), ..pair })
    }

    /// Compares the entries of a directory of the import with those of its copy.
    async fn pairs(
        &self,
        fs: &Filesystem,
        user: &Cred,
        (new, old): (Option<InodeId>, Option<InodeId>),
    ) -> Result<Vec<Pair>, ClientError> {
        let mut names = BTreeMap::<Bytes, (Option<InodeId>, Option<InodeId>)>::new();
        if let Some(dir) = new {
            names.extend(fs.list(&ROOT, dir).await?.into_iter().map(|entry| (entry.name, (Some(entry.ino), None))));
        }
        if let Some(dir) = old {
            fs.lookup(user, dir, b".").await?;
            for entry in fs.list(user, dir).await? {
                if self.deletes || names.contains_key(&entry.name) {
                    names.entry(entry.name).or_default().1 = Some(entry.ino);
                }
            }
        }
        let (names, mut pairs) = (Vec::from_iter(names), Vec::new());
        for batch in names.chunks(CONCURRENCY) {
            let mut comparing = Vec::new();
            for (name, both) in batch {
                comparing.push(self.pair(fs, name.clone(), *both).boxed());
            }
            pairs.extend(try_join_all(comparing).await?);
        }
        Ok(pairs)
    }
}

async fn plan(calls: Calls, update: &Update<'_>) -> Result<Plan, ClientError> {
    let (fs, to, user, source) = (&calls.fs, update.to, &cred_of(update.to.user), update.source());
    let (mut plan, mut first_names, mut emptied) = (Plan::default(), HashMap::<String, String>::new(), HashSet::new());
    let top = absent_is_none(fs.resolve(user, &name::join(to.base, to.path)).await)?;
    if top.is_some_and(|top| top.kind != FileKind::Directory) {
        return Ok(Plan { conflicts: vec![String::new()], ..plan });
    }
    let (mut waiting, mut absent) = (vec![(String::new(), Some(update.from), top.map(|top| top.ino))], Vec::new());
    while let Some((above, new_dir, old_dir)) = waiting.pop() {
        let pairs = match update.pairs(fs, user, (new_dir, old_dir)).await {
            Err(ClientError::Posix(Errno::Access)) if new_dir.is_none() => continue,
            Err(ClientError::Posix(errno)) => {
                return Err(TierError::Filesystem { path: name::join(to.path, &above), errno }.into());
            }
            pairs => pairs?,
        };
        let mut needless = Vec::new();
        for Pair { name, new, old, is_alike } in pairs {
            let path = name::join(&above, &String::from_utf8_lossy(&name));
            let (local, stamp) = old.map_or((None, None), |(attr, stamp)| (Some(attr), stamp));
            let old_subdirectory = local.filter(|it| it.kind == FileKind::Directory).map(|it| it.ino);
            let is_untouched = local.zip(stamp.as_ref()).is_some_and(|(it, stamp)| stamp.state == state_of(&it));
            let is_ours = is_untouched && stamp.as_ref().is_some_and(|stamp| stamp.source == source);
            let Some((attr, new)) = new else {
                let (Some(dir), Some(local)) = (old_dir, local) else { continue };
                if old_subdirectory.is_some() && update.selection.enters(&path) {
                    absent.push((path.clone(), (dir, name, local.kind)));
                    waiting.push((path, None, old_subdirectory));
                } else if is_ours && update.selection.takes(&path) {
                    emptied.extend(name::with_parents(&path).map(str::to_owned));
                    plan.outdated.insert(local.ino, state_of(&local));
                    plan.removed.push((dir, name, local.kind));
                }
                continue;
            };
            let is_directory = attr.kind == FileKind::Directory;
            let is_current = match &stamp {
                Some(stamp) => !is_directory && stamp.version == new.version && (is_untouched || !to.replaces),
                None => !is_directory && is_alike && !to.replaces,
            };
            if is_current {
                needless.push(name);
                continue;
            }
            match local {
                Some(_) if is_directory && old_subdirectory.is_some() => {}
                Some(it) if old_subdirectory.is_none() && (is_ours || to.replaces) => {
                    plan.outdated.insert(it.ino, state_of(&it));
                }
                Some(_) => plan.conflicts.push(path.clone()),
                None => {}
            }
            if is_directory {
                waiting.push((path, Some(attr.ino), old_subdirectory));
                continue;
            }
            if update.has_links() && attr.kind == FileKind::Regular && attr.size > 0 {
                let first = first_names.entry(new.version.clone()).or_insert_with(|| path.clone());
                if *first != path {
                    plan.links.push((path, first.clone()));
                    needless.push(name);
                    continue;
                }
            }
            plan.bytes = plan.bytes.saturating_add(attr.cold_bytes);
            plan.copies.push((path, new));
        }
        for batch in needless.chunks(CONCURRENCY) {
            let mut removing = Vec::new();
            for name in batch {
                removing.extend(new_dir.map(|dir| fs.unlink(&ROOT, dir, name).boxed()));
            }
            try_join_all(removing).await?;
        }
    }
    plan.removed.splice(..0, absent.into_iter().filter(|(path, _)| emptied.contains(path)).map(|(_, entry)| entry));
    fs.setxattr(&ROOT, update.from, SPARSE_XATTR.as_bytes(), b"1", XattrWhen::Always).await?;
    fs.sync_all().await.map(|()| plan)
}

/// Resolves a path in a tree that no user can enter.
async fn below(fs: &Filesystem, top: InodeId, path: &str) -> Result<Attr, ClientError> {
    let mut at = fs.getattr(top).await?;
    for name in path.split_terminator('/') {
        at = fs.lookup(&ROOT, at.ino, name.as_bytes()).await?;
    }
    Ok(at)
}

impl Plan {
    fn is_outdated(&self, attr: &Attr) -> bool {
        self.outdated.get(&attr.ino) == Some(&state_of(attr))
    }

    /// Gives the files of the clone their stamps and their further names.
    async fn complete(&self, fs: &Filesystem, clone: InodeId) -> Result<(), ClientError> {
        for batch in self.copies.chunks(CONCURRENCY) {
            let mut stamping = Vec::new();
            for (path, stamp) in batch {
                let set = async move {
                    let attr = below(fs, clone, path).await?;
                    let value =
                        serde_json::to_vec(&Stamp { state: state_of(&attr), ..stamp.clone() }).unwrap_or_default();
                    fs.setxattr(&ROOT, attr.ino, STAMP_XATTR, &value, XattrWhen::Always).await
                };
                stamping.push(set.boxed());
            }
            try_join_all(stamping).await?;
        }
        for (path, first) in &self.links {
            let (file, (above, name)) = (below(fs, clone, first).await?.ino, name::split(path));
            fs.link(&ROOT, file, below(fs, clone, above).await?.ino, name.as_bytes()).await?;
        }
        Ok(())
    }

    /// Moves the entries of the clone into a directory, and then removes what the source no longer has.
    async fn merge(&self, fs: &Filesystem, user: &Cred, top: (InodeId, InodeId)) -> Result<(), ClientError> {
        let mut waiting = vec![(String::new(), top)];
        while let Some((above, (from, to))) = waiting.pop() {
            for entry in fs.list(&ROOT, from).await? {
                let (name, path) = (&entry.name[..], name::join(&above, &String::from_utf8_lossy(&entry.name)));
                let (is_directory, mut how) = (entry.kind == FileKind::Directory, RenameHow::NoReplace);
                match absent_is_none(fs.lookup(user, to, name).await)? {
                    None => {}
                    Some(old) if is_directory && old.kind == FileKind::Directory => {
                        waiting.push((path, (entry.ino, old.ino)));
                        continue;
                    }
                    Some(old) if !self.is_outdated(&old) => {
                        let reason =
                            format!("{path} was changed in the workspace meanwhile, and the copy is unfinished");
                        return Err(TierError::Invalid { reason }.into());
                    }
                    Some(_) if is_directory => fs.unlink(user, to, name).await?,
                    Some(_) => how = RenameHow::Replace,
                }
                fs.rename(user, (from, name), (to, name), how).await?;
            }
        }
        for (dir, name, kind) in self.removed.iter().rev() {
            let removed = match absent_is_none(fs.lookup(user, *dir, name).await)? {
                Some(_) if *kind == FileKind::Directory => fs.rmdir(user, *dir, name).await,
                Some(old) if self.is_outdated(&old) => fs.unlink(user, *dir, name).await,
                _ => Ok(()),
            };
            if !matches!(removed, Err(ClientError::Posix(Errno::NotEmpty))) {
                removed?;
            }
        }
        Ok(())
    }
}

async fn apply(calls: Calls, update: &Update<'_>, plan: &Plan) -> Result<(), ClientError> {
    let (fs, to, user) = (&calls.fs, update.to, &cred_of(update.to.user));
    let base = calls.find(to.base).await?.ok_or(Errno::NoEntry)?;
    let (own, private) = calls.private_beside(base.ino, to.path).await?;
    let applied = async {
        calls.clone_within_quota(update.from, private, user, base.mode & 0o2020, 1).await?;
        let clone = fs.lookup(&ROOT, private, b"new").await?.ino;
        plan.complete(fs, clone).await?;
        let (mut parent, (above, last)) = (base.ino, name::split(to.path));
        for part in above.split_terminator('/') {
            parent = fs.make_dir(user, parent, part.as_bytes(), 0o755).await?.ino;
        }
        let existing =
            if last.is_empty() { Some(base) } else { absent_is_none(fs.lookup(user, parent, last.as_bytes()).await)? };
        if let Some(existing) = existing {
            return plan.merge(fs, user, (clone, existing.ino)).await;
        }
        // The shard checks that the user may create the name.
        fs.mkdir(user, parent, last.as_bytes(), 0o755).await?;
        fs.rename(&ROOT, (private, &b"new"[..]), (parent, last.as_bytes()), RenameHow::Replace).await
    };
    let applied = applied.await;
    calls.remove_private(base.ino, (&own, private)).await.and(applied)?;
    fs.sync_all().await
}

impl ForebayFs {
    /// See [`plan`].
    pub(crate) async fn plan_update(&self, update: &Update<'_>) -> Result<Plan, FsError> {
        self.with(update.to.path, |calls| plan(calls, update).boxed()).await
    }

    /// See [`apply`].
    pub(crate) async fn apply_update(&self, update: &Update<'_>, plan: &Plan) -> Result<(), FsError> {
        self.with(update.to.path, |calls| apply(calls, update, plan).boxed()).await
    }
}
