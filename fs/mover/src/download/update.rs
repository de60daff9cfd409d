//! Brings a downloaded filesystem to another upload of its source, while it stays in use.
//!
//! First the files are compared with the earlier upload, and any difference refuses the update. Then each file that differs
//! from the new upload is built under a temporary name, shares the hot data that is unchanged, and is exchanged with the
//! old one. What is left over is removed last, so a file that has only moved keeps its inode.
//!
//! No step trusts an earlier one, so an interrupted update is repeated. A file that a user writes meanwhile has a size
//! and a time of neither upload, and is never replaced or removed without `force`. The stager's directories stay as they are.

mod compare;

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

use forebay_client::{ClientError, Cluster, Filesystem, absent_is_none, unless_gone};
use forebay_tier::upload::{Locator, Manifest, Node, SOURCE_XATTR, Update, VERIFIED_XATTR};
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{RenameHow, SetAttr};
use forebay_wire::tier::TierError;
use futures::future::{FutureExt, try_join_all};

use self::compare::{
    Earlier, Entries, Mark, Side, foreign_attributes, has_attributes, is_same_inode, mark_of, mark_of_node,
};
use super::{Builder, CONCURRENCY, create_inode, root_attribute, set_attributes, set_state, with_key};
use crate::lock;
use crate::task::Work;
use crate::uploads::Repository;

/// The start of the names of unfinished and of displaced files.
const TEMPORARY: &str = ".forebay-update-";
static ROOT: Cred = Cred::ROOT;

fn temporary_name() -> Result<Vec<u8>, ClientError> {
    Ok(format!("{TEMPORARY}{}", Cluster::new_task_id()?).into_bytes())
}

fn refusal(cause: String) -> TierError {
    TierError::Invalid { reason: format!("{cause}: save what you need, and give --force to drop local changes") }
}

/// Opens the upload that the filesystem has now. Returns `None` if that has been deleted.
async fn open_earlier(work: &Work, new: &Repository, key: &str) -> Result<Option<Earlier>, TierError> {
    let locator = Locator::parse(&format!("{}/{key}", new.locator().root));
    let locator = locator.map_err(|fault| TierError::Invalid { reason: fault.0 })?;
    let repository = new.with_number(locator.number);
    let manifest = match repository.manifest().await {
        Err(TierError::Missing { .. }) => return Ok(None),
        manifest => manifest?,
    };
    let repository = with_key(work, repository, &manifest).await?;
    let (tree, _) = repository.tree(&manifest).await?;
    let time = work.on_fs("", |fs| async move { root_attribute(&fs, VERIFIED_XATTR).await }.boxed()).await?;
    let verified_at = time.and_then(|time| serde_json::from_slice(&time).ok()).unwrap_or_default();
    Ok(Some(Earlier { repository, manifest, tree, verified_at }))
}

pub(super) async fn run(mut builder: Builder<'_>, manifest: &Manifest, update: Update<'_>) -> Result<(), TierError> {
    let (work, repository) = (builder.work, builder.repository);
    let source = work.on_fs("", |fs| async move { root_attribute(&fs, SOURCE_XATTR).await }.boxed()).await?;
    let source = String::from_utf8_lossy(&source.unwrap_or_default()).into_owned();
    let earlier = match open_earlier(work, repository, &source).boxed().await {
        Err(error) if update.force && !error.is_transient() => None,
        opened => opened?,
    };
    let live = compare::list(work).await?;
    let cause = match &earlier {
        _ if update.force => None,
        None => Some("the upload that it was downloaded from is gone, so its local changes cannot be found".to_owned()),
        Some(_) if update.has_begun => None,
        Some(earlier) => earlier.local_changes(work, &live).boxed().await?,
    };
    if let Some(cause) = cause {
        if !update.has_begun && source != update.manifest {
            repository.remove_claim(work.stores.map().await?.cluster, work.fs).await?;
        }
        return Err(refusal(cause));
    }
    builder.state = update.text();
    builder.need_unfinished().await?;
    builder.state = Update { has_begun: true, ..update }.text();
    let state = builder.state.as_str();
    work.on_fs("", |fs| set_state(fs, state).boxed()).await?;

    let mut marks = None;
    if let Some(earlier) = earlier.as_ref().filter(|_| !update.force) {
        let marks = marks.insert(HashSet::new());
        for (repository, manifest, tree) in
            [(repository, manifest, builder.tree), (&earlier.repository, &earlier.manifest, &earlier.tree)]
        {
            let mut inodes = repository.inodes(&manifest.layers);
            while let Some(node) = inodes.next_file(tree).await? {
                marks.insert(mark_of_node(&node));
            }
        }
    }
    let (new, old) = (Side::of(builder.tree, &live), earlier.as_ref().map(|it| (it, Side::of(&it.tree, &live))));
    let mut updater = Updater { builder: &builder, new, old, live: &live, marks, owners: Mutex::default() };
    updater.make_directories().boxed().await?;
    let wanted = updater.make_files(manifest).boxed().await?;
    updater.remove_others(&wanted).boxed().await?;
    // Each change of a name has changed the time of its directory.
    for batch in updater.new.nodes().chunks(CONCURRENCY) {
        let mut describing = Vec::new();
        for &node in batch {
            let ino = updater.new.directories[&node.id];
            describing.push(work.retry_on_fs("", move |fs| describe(fs, ino, node).boxed()).boxed());
        }
        try_join_all(describing).await?;
    }
    builder.need_unfinished().await
}

/// Gives an inode the attributes of a node, and takes those away that it has had or inherited.
async fn describe(fs: Filesystem, ino: InodeId, node: &Node) -> Result<(), ClientError> {
    let attr = fs.getattr(ino).await?;
    if attr.mtime == node.inode.mtime.into() && has_attributes(&fs, &attr, node).await? {
        return Ok(());
    }
    if attr.gid != node.inode.gid {
        fs.set(&ROOT, ino, SetAttr { gid: Some(node.inode.gid), ..SetAttr::default() }).await?;
    }
    for name in foreign_attributes(&fs, &attr, node).await? {
        fs.removexattr(&ROOT, ino, &name).await?;
    }
    set_attributes(fs, ino, node).await
}

/// An update that has begun to change the filesystem.
struct Updater<'a> {
    builder: &'a Builder<'a>,
    new: Side<'a>,
    old: Option<(&'a Earlier, Side<'a>)>,
    /// The names as they were at the start.
    live: &'a Entries,
    /// The sizes and times of the files of both uploads; `None` with `force`.
    marks: Option<HashSet<Mark>>,
    /// The node that each inode which stays has become. Two names of it may be two files now.
    owners: Mutex<HashMap<InodeId, u64>>,
}

impl Updater<'_> {
    fn is_disposable(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Directory || self.marks.as_ref().is_none_or(|marks| marks.contains(&mark_of(attr)))
    }

    /// Returns what has a name now, unless it must not be displaced.
    async fn displaced(
        &self,
        fs: &Filesystem,
        (dir, name): (InodeId, &[u8]),
        id: u64,
    ) -> Result<Option<Attr>, ClientError> {
        match absent_is_none(fs.lookup(&ROOT, dir, name).await)? {
            Some(attr) if !self.is_disposable(&attr) => {
                Err(refusal(format!("{} was written during the update", self.new.tree.path(id))).into())
            }
            found => Ok(found),
        }
    }

    /// Directories get their attributes first too, because they may close what is about to appear in them.
    async fn make_directories(&mut self) -> Result<(), TierError> {
        let (work, tree) = (self.builder.work, self.new.tree);
        work.retry_on_fs("", |fs| describe(fs, InodeId::ROOT, tree.root()).boxed()).await?;
        for batch in tree.levels().iter().flat_map(|level| level.chunks(CONCURRENCY)).collect::<Vec<_>>() {
            self.builder.need_unfinished().await?;
            let (this, mut making) = (&*self, Vec::new());
            for node in batch {
                if this.new.has_directory(node.id) {
                    making.push(work.retry_on_fs("", move |fs| this.make_directory(fs, node).boxed()).boxed());
                }
            }
            let made = try_join_all(making).await?;
            self.new.directories.extend(made);
        }
        Ok(())
    }

    async fn make_directory(&self, fs: Filesystem, node: &Node) -> Result<(u64, InodeId), ClientError> {
        let (parent, name) = &self.new.tree.names(node.id)[0];
        let place = (self.new.directories[parent], name.as_slice());
        let ino = match self.displaced(&fs, place, node.id).await? {
            Some(found) if found.kind == FileKind::Directory => found.ino,
            found => {
                if found.is_some() {
                    fs.rename(&ROOT, place, (place.0, &temporary_name()?), RenameHow::NoReplace).await?;
                }
                fs.make_dir(&ROOT, place.0, place.1, 0o700).await?.ino
            }
        };
        describe(fs, ino, node).await.map(|()| (node.id, ino))
    }

    /// Returns the names of the upload.
    async fn make_files(&self, manifest: &Manifest) -> Result<HashSet<(InodeId, &[u8])>, TierError> {
        let (tree, mut wanted) = (self.new.tree, HashSet::new());
        for node in self.new.nodes() {
            wanted.extend(self.new.places(node.id));
        }
        let mut inodes = self.builder.repository.inodes(&manifest.layers);
        let mut earlier = self.old.as_ref().map(|(it, _)| (it.repository.inodes(&it.manifest.layers), &it.tree));
        let mut ahead: Option<Node> = None;
        loop {
            let mut making = Vec::new();
            while making.len() < CONCURRENCY {
                let Some(node) = inodes.next_file(tree).await? else { break };
                // Both uploads are in the order of their ids.
                while ahead.as_ref().is_none_or(|old| old.id < node.id) {
                    let Some((inodes, tree)) = &mut earlier else { break };
                    ahead = inodes.next_file(tree).await?;
                    if ahead.is_none() {
                        earlier = None;
                    }
                }
                let (old, places) = (ahead.take_if(|old| old.id == node.id), self.new.places(node.id));
                if !places.is_empty() {
                    wanted.extend(places);
                    making.push(self.make_file(node, old).boxed());
                }
            }
            if making.is_empty() {
                return Ok(wanted);
            }
            self.builder.need_unfinished().await?;
            try_join_all(making).await?;
        }
    }

    async fn make_file(&self, node: Node, old: Option<Node>) -> Result<(), TierError> {
        let (work, node, old) = (self.builder.work, &node, old.as_ref());
        let (counted, path) =
            (work.found(node.data.iter().map(|(_, data)| data.len).sum()), self.new.tree.path(node.id));
        work.retry_on_fs(&path, move |fs| self.update_file(fs, node, old).boxed()).await?;
        counted.finish();
        Ok(())
    }

    /// Finds the inode that is most likely to have a node's data. Also returns the earlier node, if it is known to equal that.
    async fn candidate<'n>(
        &self,
        fs: &Filesystem,
        node: &Node,
        old: Option<&'n Node>,
    ) -> Result<Option<(Attr, Option<&'n Node>)>, ClientError> {
        let at_new = self.new.file(self.live, node.id);
        let at_old = self.old.as_ref().zip(old).and_then(|((_, side), old)| side.file(self.live, old.id));
        let mut found = None;
        for ino in [at_new, at_old.filter(|_| at_old != at_new)].into_iter().flatten() {
            found = unless_gone(fs.getattr(ino).await)?.or(found);
            if found.is_some_and(|attr| mark_of(&attr) == mark_of_node(node)) {
                break;
            }
        }
        let is_known = |attr: &Attr, old: &Node| {
            Some(attr.ino) == at_old && self.old.as_ref().is_some_and(|(it, _)| it.vouches_for(attr, old))
        };
        Ok(found.map(|attr| (attr, old.filter(|old| is_known(&attr, old)))))
    }

    async fn update_file(&self, fs: Filesystem, node: &Node, old: Option<&Node>) -> Result<(), ClientError> {
        let (places, mut donor) = (self.new.places(node.id), None);
        if let Some((attr, known)) = self.candidate(&fs, node, old).await? {
            let same = compare::data(&fs, self.builder.repository.locator(), &attr, node, known).await?;
            let stays = same.is_all
                && self.is_disposable(&attr)
                && is_same_inode(&fs, &attr, node).await?
                && *lock(&self.owners).entry(attr.ino).or_insert(node.id) == node.id;
            if stays {
                describe(fs.clone(), attr.ino, node).await?;
                match self.link(&fs, (attr.ino, node.id), &places).await {
                    // It has moved across the border of a directory quota.
                    Err(ClientError::Posix(Errno::CrossDevice)) => {}
                    linked => return linked,
                }
            }
            donor = Some((attr, same.hot));
        }
        // Until it has its own ACL, mode 0 keeps out those whom an inherited one admits.
        let temporary = temporary_name()?;
        let ino = create_inode(&fs, (node, 0), &self.builder.extents(node), (places[0].0, &temporary)).await?;
        if let Some((donor, hot)) = donor {
            for range in hot {
                share(&fs, (donor.ino, ino), range).await?;
            }
            if mark_of(&fs.getattr(donor.ino).await?) != mark_of(&donor) {
                return Err(Errno::Again.into());
            }
        }
        for name in foreign_attributes(&fs, &fs.getattr(ino).await?, node).await? {
            fs.removexattr(&ROOT, ino, &name).await?;
        }
        set_attributes(fs.clone(), ino, node).await?;
        self.put(&fs, &temporary, places[0], node.id).await?;
        self.link(&fs, (ino, node.id), &places[1..]).await
    }

    /// Gives an inode these names.
    async fn link(
        &self,
        fs: &Filesystem,
        (ino, id): (InodeId, u64),
        places: &[(InodeId, &[u8])],
    ) -> Result<(), ClientError> {
        for &(dir, name) in places {
            if self.live.get(&dir).and_then(|names| names.get(name)).is_none_or(|(there, _)| *there != ino) {
                let temporary = temporary_name()?;
                fs.link(&ROOT, ino, dir, &temporary).await?;
                self.put(fs, &temporary, (dir, name), id).await?;
            }
        }
        Ok(())
    }

    /// Moves a file into place. What was there gets its temporary name, because another node may still need it.
    async fn put(
        &self,
        fs: &Filesystem,
        temporary: &[u8],
        place: (InodeId, &[u8]),
        id: u64,
    ) -> Result<(), ClientError> {
        let how =
            if self.displaced(fs, place, id).await?.is_some() { RenameHow::Exchange } else { RenameHow::NoReplace };
        fs.rename(&ROOT, (place.0, temporary), place, how).await
    }

    /// Removes the names that the upload lacks. A file that a user has just written stays, with its directories.
    async fn remove_others(&self, wanted: &HashSet<(InodeId, &[u8])>) -> Result<(), TierError> {
        let work = self.builder.work;
        let (live, mut levels) = (compare::list(work).await?, Vec::new());
        let mut directories: Vec<InodeId> = self.new.directories.values().copied().collect();
        while !directories.is_empty() {
            let mut level = Vec::new();
            for dir in std::mem::take(&mut directories) {
                for (name, (ino, kind)) in live.get(&dir).into_iter().flatten() {
                    if !wanted.contains(&(dir, name.as_slice())) {
                        level.push((dir, name.as_slice()));
                        directories.extend((*kind == FileKind::Directory).then_some(*ino));
                    }
                }
            }
            levels.push(level);
        }
        for batch in levels.iter().rev().flat_map(|level| level.chunks(CONCURRENCY)).collect::<Vec<_>>() {
            self.builder.need_unfinished().await?;
            let mut removing = Vec::new();
            for &place in batch {
                removing.push(work.retry_on_fs("", move |fs| self.remove(fs, place).boxed()).boxed());
            }
            try_join_all(removing).await?;
        }
        Ok(())
    }

    async fn remove(&self, fs: Filesystem, (dir, name): (InodeId, &[u8])) -> Result<(), ClientError> {
        let removed = match unless_gone(fs.lookup(&ROOT, dir, name).await)? {
            Some(attr) if attr.kind == FileKind::Directory => fs.rmdir(&ROOT, dir, name).await,
            Some(attr) if self.is_disposable(&attr) || name.starts_with(TEMPORARY.as_bytes()) => {
                fs.unlink(&ROOT, dir, name).await
            }
            _ => Ok(()),
        };
        match removed {
            Err(ClientError::Posix(Errno::NotEmpty | Errno::NoEntry)) => Ok(()),
            removed => removed,
        }
    }
}

/// Makes a cold range of a new file share the same data of an old one. What cannot be shared stays cold.
async fn share(fs: &Filesystem, (from, to): (InodeId, InodeId), mut range: ByteRange) -> Result<(), ClientError> {
    while !range.is_empty() {
        match fs.share_range(from, range, (to, range.offset), false).await {
            Ok(0) | Err(ClientError::Posix(Errno::CrossDevice | Errno::NotPermitted)) => break,
            shared => range = ByteRange::between(range.offset + shared?, range.end()),
        }
    }
    Ok(())
}
