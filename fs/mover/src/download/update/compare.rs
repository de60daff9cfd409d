//! Compares a filesystem with an upload.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, Listing, unless_gone};
use forebay_tier::evict::policy::STAGER_DIRECTORIES;
use forebay_tier::upload::{Kind, Locator, Manifest, Node, OBJECTS, Tree, hash};
use forebay_types::{Attr, ByteRange, Extent, FileKind, InodeId, Location, Timestamp};
use forebay_wire::tier::TierError;
use futures::TryStreamExt;
use futures::future::{FutureExt, try_join_all};

use super::{CONCURRENCY, ROOT};
use crate::task::Work;
use crate::uploads::Repository;

/// Local changes that an error names.
const SHOWN: usize = 5;

type Names = HashMap<Vec<u8>, (InodeId, FileKind)>;
/// The entries of each directory.
pub(super) type Entries = HashMap<InodeId, Names>;
/// The size of a regular file, and a modification time.
pub(super) type Mark = (u64, i64, u32);

pub(super) fn mark_of(attr: &Attr) -> Mark {
    (if attr.kind == FileKind::Regular { attr.size } else { 0 }, attr.mtime.secs, attr.mtime.nanos)
}

pub(super) fn mark_of_node(node: &Node) -> Mark {
    (node.inode.size, node.inode.mtime.0, node.inode.mtime.1)
}

fn is_stagers(name: &[u8]) -> bool {
    STAGER_DIRECTORIES.iter().any(|it| it.as_bytes() == name)
}

async fn names_in(fs: Filesystem, dir: InodeId) -> Result<(InodeId, Names), ClientError> {
    let (mut names, mut pages) = (Names::new(), fs.tree().pages(Listing::names(dir)));
    while let Some(page) = unless_gone(pages.try_next().await)?.flatten() {
        let entries = page.into_iter().filter(|entry| dir != InodeId::ROOT || !is_stagers(&entry.name));
        names.extend(entries.map(|entry| (entry.name.to_vec(), (entry.ino, entry.kind))));
    }
    Ok((dir, names))
}

/// Lists the filesystem, without the stager's directories.
pub(super) async fn list(work: &Work) -> Result<Entries, TierError> {
    let (mut all, mut waiting) = (Entries::new(), vec![InodeId::ROOT]);
    while !waiting.is_empty() {
        let mut reading = Vec::new();
        for dir in waiting.split_off(waiting.len().saturating_sub(CONCURRENCY)) {
            reading.push(work.retry_on_fs("", move |fs| names_in(fs, dir).boxed()).boxed());
        }
        for (dir, names) in try_join_all(reading).await? {
            waiting.extend(names.values().filter(|(_, kind)| *kind == FileKind::Directory).map(|(ino, _)| *ino));
            all.insert(dir, names);
        }
    }
    Ok(all)
}

/// The tree of an upload without the stager's directories, and where its directories are in the filesystem.
pub(super) struct Side<'a> {
    pub tree: &'a Tree,
    skipped: BTreeSet<u64>,
    pub directories: BTreeMap<u64, InodeId>,
}

impl<'a> Side<'a> {
    pub fn of(tree: &'a Tree, live: &Entries) -> Self {
        let mut side =
            Self { tree, skipped: BTreeSet::new(), directories: BTreeMap::from([(tree.root().id, InodeId::ROOT)]) };
        for node in tree.levels().iter().flatten() {
            if side.names(node.id).is_empty() {
                side.skipped.insert(node.id);
            } else if let Some((ino, FileKind::Directory)) = side.find(live, node.id) {
                side.directories.insert(node.id, ino);
            }
        }
        side
    }

    pub fn has_directory(&self, id: u64) -> bool {
        !self.skipped.contains(&id)
    }

    /// Its directories, the root first.
    pub fn nodes(&self) -> Vec<&'a Node> {
        let all = std::iter::once(self.tree.root()).chain(self.tree.levels().iter().flatten());
        all.filter(|node| self.has_directory(node.id)).collect()
    }

    fn names(&self, id: u64) -> Vec<&'a (u64, Vec<u8>)> {
        let is_stagers = |parent: u64, name: &[u8]| parent == self.tree.root().id && is_stagers(name);
        self.tree
            .names(id)
            .iter()
            .filter(|(parent, name)| self.has_directory(*parent) && !is_stagers(*parent, name))
            .collect()
    }

    /// Those names of an inode whose directories exist.
    pub fn places(&self, id: u64) -> Vec<(InodeId, &'a [u8])> {
        self.names(id)
            .into_iter()
            .filter_map(|(parent, name)| Some((*self.directories.get(parent)?, name.as_slice())))
            .collect()
    }

    /// What is at the first of those names.
    fn find(&self, live: &Entries, id: u64) -> Option<(InodeId, FileKind)> {
        let (dir, name) = *self.places(id).first()?;
        live.get(&dir)?.get(name).copied()
    }

    /// The same, unless it is a directory.
    pub fn file(&self, live: &Entries, id: u64) -> Option<InodeId> {
        self.find(live, id).filter(|(_, kind)| *kind != FileKind::Directory).map(|(ino, _)| ino)
    }
}

/// The upload that the filesystem was downloaded from, or last updated to.
pub(super) struct Earlier {
    pub repository: Repository,
    pub manifest: Manifest,
    pub tree: Tree,
    pub verified_at: Timestamp,
}

impl Earlier {
    /// Whether the file at a node's path is known to have the node's data, without a read.
    pub fn vouches_for(&self, attr: &Attr, node: &Node) -> bool {
        attr.ctime < self.verified_at && mark_of(attr) == mark_of_node(node)
    }

    /// Describes how the filesystem differs from this upload, if it does.
    pub async fn local_changes(&self, work: &Work, live: &Entries) -> Result<Option<String>, TierError> {
        let side = &Side::of(&self.tree, live);
        let (mut changed, mut known) = (BTreeSet::new(), HashSet::new());
        let (mut directories, mut inodes) = (side.nodes().into_iter(), self.repository.inodes(&self.manifest.layers));
        loop {
            let mut comparing = Vec::new();
            while comparing.len() < CONCURRENCY {
                let node = match directories.next() {
                    Some(directory) => Some(directory.clone()),
                    None => inodes.next_file(&self.tree).await?,
                };
                let Some(node) = node else { break };
                known.extend(side.places(node.id));
                let compare = async move {
                    let node = &node;
                    let is_same =
                        work.retry_on_fs("", move |fs| self.is_unchanged(fs, (side, live), node).boxed()).await?;
                    Ok::<_, TierError>((!is_same).then(|| self.tree.path(node.id)))
                };
                comparing.push(compare.boxed());
            }
            if comparing.is_empty() {
                break;
            }
            changed.extend(try_join_all(comparing).await?.into_iter().flatten());
        }
        for (id, dir) in &side.directories {
            let added = live
                .get(dir)
                .into_iter()
                .flat_map(HashMap::keys)
                .filter(|name| !known.contains(&(*dir, name.as_slice())));
            changed.extend(added.map(|name| {
                format!("{}/{}", self.tree.path(*id).trim_end_matches('/'), String::from_utf8_lossy(name))
            }));
        }
        let shown: Vec<String> = changed.iter().take(SHOWN).map(|path| format!("{path:?}")).collect();
        Ok((!changed.is_empty()).then(|| {
            format!("{} paths were changed, added or removed here, such as {}", changed.len(), shown.join(", "))
        }))
    }

    async fn is_unchanged(
        &self,
        fs: Filesystem,
        (side, live): (&Side<'_>, &Entries),
        node: &Node,
    ) -> Result<bool, ClientError> {
        let (names, is_directory) = (side.names(node.id).len(), node.inode.kind == Kind::Directory);
        let ino = if is_directory { side.directories.get(&node.id).copied() } else { side.file(live, node.id) };
        let Some(ino) = ino else { return Ok(names == 0) };
        let Some(attr) = unless_gone(fs.getattr(ino).await)? else { return Ok(false) };
        let is_there = |(dir, name): &(InodeId, &[u8])| {
            live.get(dir).and_then(|it| it.get(*name)).is_some_and(|(it, _)| *it == ino)
        };
        if side.places(node.id).into_iter().filter(is_there).count() < names
            || !has_attributes(&fs, &attr, node).await?
        {
            return Ok(false);
        }
        let known = self.vouches_for(&attr, node).then_some(node);
        Ok(is_directory
            || (mark_of(&attr) == mark_of_node(node)
                && is_same_inode(&fs, &attr, node).await?
                && data(&fs, self.repository.locator(), &attr, node, known).await?.is_all))
    }
}

/// Whether an inode has those properties of a node that an update does not change in place.
pub(super) async fn is_same_inode(fs: &Filesystem, attr: &Attr, node: &Node) -> Result<bool, ClientError> {
    let inode = &node.inode;
    Ok((Kind::from(attr.kind), attr.uid, attr.sealed, attr.device())
        == (inode.kind, inode.uid, inode.sealed, inode.rdev)
        && (attr.kind != FileKind::Symlink || fs.readlink(&ROOT, attr.ino).await? == inode.target.0))
}

/// The names of the extended attributes that an inode has, and its node has not.
pub(super) async fn foreign_attributes(fs: &Filesystem, attr: &Attr, node: &Node) -> Result<Vec<Bytes>, ClientError> {
    let may_have = attr.xattrs || attr.acl || attr.capability || attr.kind == FileKind::Directory;
    let mut names = if may_have { fs.listxattr(&ROOT, attr.ino).await? } else { Vec::new() };
    names.retain(|name| !forebay_wire::xattr::is_internal(name) && node.xattrs.iter().all(|it| it.name.0 != name[..]));
    Ok(names)
}

/// Whether an inode has the owner, the mode and the extended attributes of a node.
pub(super) async fn has_attributes(fs: &Filesystem, attr: &Attr, node: &Node) -> Result<bool, ClientError> {
    let has_mode = attr.kind == FileKind::Symlink || attr.mode & 0o7777 == node.inode.mode;
    if !has_mode || (attr.uid, attr.gid) != (node.inode.uid, node.inode.gid) {
        return Ok(false);
    }
    for xattr in &node.xattrs {
        match fs.getxattr(&ROOT, attr.ino, &xattr.name.0).await {
            Err(ClientError::Posix(forebay_types::Errno::NoData)) => return Ok(false),
            Ok(value) if value != xattr.value.0 => return Ok(false),
            found => drop(found?),
        }
    }
    Ok(foreign_attributes(fs, attr, node).await?.is_empty())
}

/// What a file has of a node's data.
pub(super) struct Same {
    /// Whether it has all of it and nothing else, and needs no other pack than the node does.
    pub is_all: bool,
    /// The ranges that it has on the drives.
    pub hot: Vec<ByteRange>,
}

/// Compares a file's data with a node's. It reads hot data only if no `known` node is certain to describe the file.
pub(super) async fn data(
    fs: &Filesystem,
    locator: &Locator,
    attr: &Attr,
    node: &Node,
    known: Option<&Node>,
) -> Result<Same, ClientError> {
    let mut extents = Vec::new();
    if attr.kind == FileKind::Regular && attr.size > 0 {
        extents = fs.mover().extents_of(attr.ino, ByteRange::new(0, attr.size)).await?.1;
        extents.retain(|extent| extent.location != Location::Hole);
    }
    let (packs, stored) = (locator.key(OBJECTS), extents.iter().map(|extent| extent.range.len).sum::<u64>());
    let is_all =
        mark_of(attr).0 == node.inode.size && stored == node.data.iter().map(|(_, data)| data.len).sum::<u64>();
    let mut same = Same { is_all, hot: Vec::new() };
    for (at, data) in &node.data {
        let (range, key) = (ByteRange::new(*at, data.len), locator.key(&data.pack.key));
        let first = extents.partition_point(|extent| extent.range.end() <= *at);
        let parts: Vec<Extent> = extents[first..].iter().map_while(|extent| extent.clip(range)).collect();
        let is_there = |part: &Extent| matches!(&part.location, Location::Object(it) if it.key == key && it.offset == data.offset + (part.range.offset - at));
        let is_elsewhere = parts.iter().any(|part| {
            matches!(&part.location, Location::Object(it) if it.key.starts_with(&packs)) && !is_there(part)
        });
        let is_same = match known {
            _ if parts.iter().map(|part| part.range.len).sum::<u64>() < data.len => false,
            _ if parts.iter().all(is_there) => true,
            Some(old) => {
                old.data.binary_search_by_key(at, |(at, _)| *at).is_ok_and(|found| old.data[found].1.hash == data.hash)
            }
            None => !is_elsewhere && hash(&fs.read(attr.ino, *at, data.len as u32).await?) == data.hash,
        };
        same.is_all &= is_same && !is_elsewhere;
        for part in parts.iter().filter(|part| is_same && !matches!(part.location, Location::Object(_))) {
            match same.hot.last_mut() {
                Some(last) if last.end() == part.range.offset => last.len += part.range.len,
                _ => same.hot.push(part.range),
            }
        }
    }
    Ok(same)
}
