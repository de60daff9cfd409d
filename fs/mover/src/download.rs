//! Download: fills an empty filesystem with the metadata of an upload. The files' extents point into its packs.
//!
//! Every step can be repeated. The root is closed to users until the last one, so a repeated step finds only what an
//! earlier attempt has created. Directories get their attributes last, because new entries would inherit default ACLs
//! and change the times.
//!
//! After a failover, two tasks may run the same download. Each stops as soon as it sees that the other has finished,
//! because users then change the files. [`update`] brings a downloaded filesystem to another upload.

mod update;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, wall_clock};
use forebay_object::Tier;
use forebay_tier::evict::RUNS_PER_EXCHANGE;
use forebay_tier::progress::Account;
use forebay_tier::upload::{
    DOWNLOAD_XATTR, DOWNLOADED, Kind, Locator, Manifest, Node, Object, SOURCE_XATTR, Tree, Update, VERIFIED_XATTR,
};
use forebay_types::{ByteRange, Compression, Cred, Errno, Extent, InodeId, Location, ObjectRef, TierId};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::meta::{NewContent, NewNode, SetAttr, SetTime, XattrWhen};
use forebay_wire::tier::TierError;
use futures::future::{FutureExt, join_all, try_join_all};

use super::error;
use super::task::Work;
use crate::uploads::{Claim, Repository};

/// Inodes that are created, and packs that are checked, concurrently.
const CONCURRENCY: usize = 64;

/// Downloads the upload whose manifest has this key in the tier.
pub(crate) async fn run(work: &Work, tier: TierId, manifest: &str) -> Result<(), TierError> {
    work.retry(|| attempt(work, tier, manifest).boxed()).await
}

async fn attempt(work: &Work, tier: TierId, key: &str) -> Result<(), TierError> {
    work.task.change(Account::start_over);
    crate::identity::need_mounted(&work.stores, tier).boxed().await?;
    let store = work.tier(tier).await?;
    let locator = Locator::parse(&store.url(key)).map_err(|fault| TierError::Invalid { reason: fault.0 })?;
    let repository = Repository::new(store, locator);
    // First, so that a deletion either sees the claim or has removed the manifest by the time it is read.
    claim_upload(work, &repository, false).await?;
    let manifest = match repository.manifest().await {
        Err(missing @ TierError::Missing { .. }) => {
            let state = work.on_fs("", |fs| state_of(fs).boxed()).await?;
            if state.is_none_or(|state| Update::parse(&state).is_some_and(|update| !update.has_begun)) {
                repository.remove_claim(work.stores.map().await?.cluster, work.fs).await?;
            }
            return Err(missing);
        }
        manifest => manifest?,
    };
    let repository = with_key(work, repository, &manifest).await?;
    let (tree, packs) = repository.tree(&manifest).await?;
    let (etags, bad_pack) = check_packs(&repository, packs).await?;
    let complete = format!("{key}{DOWNLOADED}");
    let state = work.on_fs("", |fs| claim(fs, key).boxed()).await?;
    let directories = BTreeMap::from([(manifest.root, InodeId::ROOT)]);
    let mut builder =
        Builder { work, state: key.to_owned(), repository: &repository, tier, tree: &tree, etags, directories };
    let mut verified_at = None;
    if let Some(update) = state.as_deref().and_then(Update::parse).filter(|update| update.manifest == key) {
        // A first download has nothing to lose, but an update would replace readable files.
        bad_pack.clone().map_or(Ok(()), Err)?;
        verified_at = Some(wall_clock());
        update::run(builder, &manifest, update).boxed().await?;
        work.on_fs("", |fs| set_state(fs, &complete).boxed()).await?;
    } else if state.as_deref() == Some(key.as_bytes()) {
        set_compression(work, &manifest).await?;
        builder.make_directories().await?;
        builder.make_files(&manifest).await?;
        builder.finish_directories().await?;
        builder.need_unfinished().await?;
        verified_at = Some(wall_clock());
        work.on_fs("", |fs| set_state(fs, &complete).boxed()).await?;
    } else if state.as_deref() == Some(complete.as_bytes()) {
        work.task.change(|account| account.found_done(manifest.files, manifest.bytes));
    } else {
        repository.remove_claim(work.stores.map().await?.cluster, work.fs).await?;
        let reason = "the filesystem is not empty: download into a new one".to_owned();
        return Err(TierError::Invalid { reason });
    }
    work.on_fs("", |fs| set_attributes(fs, InodeId::ROOT, tree.root()).boxed()).await?;
    work.on_fs("", |fs| set_root_attribute(fs, SOURCE_XATTR, key).boxed()).await?;
    if let Some(time) = verified_at.and_then(|time| serde_json::to_string(&time).ok()) {
        work.on_fs("", |fs| set_root_attribute(fs, VERIFIED_XATTR, &time).boxed()).await?;
    }
    claim_upload(work, &repository, true).await?;
    if let Err(error) = release_earlier(work, &repository).boxed().await {
        tracing::debug!(%error, "the claims on earlier uploads are left to the collector");
    }
    bad_pack.map_or(Ok(()), Err)
}

/// Removes the filesystem's claims on other uploads, once this one has all packs that any file or snapshot needs.
pub(crate) async fn release_earlier(work: &Work, repository: &Repository) -> Result<(), TierError> {
    let cluster = work.stores.map().await?.cluster;
    let earlier = repository.others_claimed_by(cluster, work.fs).await?;
    if earlier.is_empty() {
        return Ok(());
    }
    let own = with_key(work, repository.clone(), &repository.manifest().await?).await?.needed_objects().await?;
    let referenced = work.on_fs("", |fs| async move { fs.checker().evicted_objects().await }.boxed()).await?;
    let is_free =
        |key: &String| own.contains(key) || referenced.binary_search(&forebay_tier::evict::key::digest(key)).is_err();
    if repository.objects().await?.keys().all(is_free) {
        for other in earlier {
            other.remove_claim(cluster, work.fs).await?;
        }
    }
    Ok(())
}

/// Gives the task's filesystem the key of an encrypted upload, and returns the repository with that key.
async fn with_key(work: &Work, repository: Repository, manifest: &Manifest) -> Result<Repository, TierError> {
    let Some(key) = &manifest.key else { return Ok(repository) };
    if !work.filesystem().await?.is_encrypted() {
        let reason = "the upload is encrypted: delete this filesystem, and download it with --encrypt".to_owned();
        return Err(TierError::Invalid { reason });
    }
    let is_it = |known: &&forebay_crypto::DataKey| known.id() == key.id;
    if !work.stores.current_keys(work.fs).await?.iter().any(|known| is_it(&known)) {
        let add = AdminRequest::Access(forebay_wire::access::AccessChange::AddKey { fs: work.fs, key: key.clone() });
        work.stores.cluster().administer(add).await.map_err(|failure| error::filesystem("", failure))?;
    }
    Ok(repository.with_key(work.stores.current_keys(work.fs).await?.iter().find(is_it).cloned()))
}

/// Records in the store that the task's filesystem needs the upload. If the store refuses, marks the filesystem.
pub(crate) async fn claim_upload(work: &Work, repository: &Repository, is_complete: bool) -> Result<(), TierError> {
    let map = work.stores.cluster().current_map().await.map_err(|failure| error::filesystem("", failure))?;
    let name = map.filesystems.iter().find(|fs| fs.id == work.fs).map(|fs| fs.given_name().to_owned());
    let (cluster_name, filesystem) = (map.name.clone(), name.unwrap_or_default());
    let claim = Claim { cluster: map.cluster.to_string(), fs: work.fs.0, cluster_name, filesystem, is_complete };
    let refusal = match repository.put_claim(&claim).await {
        Err(error) if error.is_transient() => return Err(error),
        claimed => claimed.err().map(|error| error.to_string()),
    };
    if !is_complete {
        return Ok(());
    }
    work.on_fs("", |fs| mark_unclaimed(fs, refusal.clone()).boxed()).await
}

pub(crate) async fn mark_unclaimed(fs: Filesystem, refusal: Option<String>) -> Result<(), ClientError> {
    let name = crate::UNCLAIMED_XATTR;
    match (root_attribute(&fs, name).await?, refusal) {
        (None, Some(refusal)) => {
            fs.setxattr(&Cred::ROOT, InodeId::ROOT, name.as_bytes(), refusal.as_bytes(), XattrWhen::Always).await
        }
        (Some(_), None) => fs.removexattr(&Cred::ROOT, InodeId::ROOT, name.as_bytes()).await,
        _ => Ok(()),
    }
}

async fn state_of(fs: Filesystem) -> Result<Option<Bytes>, ClientError> {
    root_attribute(&fs, DOWNLOAD_XATTR).await
}

async fn root_attribute(fs: &Filesystem, name: &str) -> Result<Option<Bytes>, ClientError> {
    match fs.getxattr(&Cred::ROOT, InodeId::ROOT, name.as_bytes()).await {
        Err(ClientError::Posix(Errno::NoData | Errno::NoEntry | Errno::Stale)) => Ok(None),
        state => state.map(Some),
    }
}

/// Returns where in `store` the upload would be that a filesystem was downloaded from, and whether that has finished.
pub(crate) async fn source_of(fs: &Filesystem, store: &Tier) -> Result<Option<(Repository, bool)>, TierError> {
    let found = futures::try_join!(root_attribute(fs, SOURCE_XATTR), root_attribute(fs, DOWNLOAD_XATTR));
    let (source, state) = found.map_err(|failure| error::filesystem("", failure))?;
    let is_finished = state.as_ref().is_none_or(|state| state.ends_with(DOWNLOADED.as_bytes()));
    let Some(key) = source.or(state) else { return Ok(None) };
    let key = String::from_utf8_lossy(&key);
    let locator = Locator::parse(&store.url(key.trim_suffix(DOWNLOADED))).ok();
    Ok(locator.map(|locator| (Repository::new(store.clone(), locator), is_finished)))
}

/// Returns the ETags of the packs by key, and the error of the first that is missing or has the wrong size. The files
/// in such a pack are still created: reading them fails with its URL until it is put back.
async fn check_packs(
    repository: &Repository,
    packs: BTreeSet<Object>,
) -> Result<(BTreeMap<String, String>, Option<TierError>), TierError> {
    let (packs, mut etags, mut bad): (Vec<Object>, _, _) = (packs.into_iter().collect(), BTreeMap::new(), None);
    for batch in packs.chunks(CONCURRENCY) {
        let mut heads = Vec::new();
        for pack in batch {
            heads.push(repository.head(pack).boxed());
        }
        for (at, head) in join_all(heads).await.into_iter().enumerate() {
            match head {
                Ok(found) => {
                    etags.insert(batch[at].key.clone(), found.etag);
                }
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => bad = bad.or(Some(error)),
            }
        }
    }
    Ok((etags, bad))
}

/// Returns the root's [`DOWNLOAD_XATTR`]. An empty filesystem without one is closed to users and gets `key`.
async fn claim(fs: Filesystem, key: &str) -> Result<Option<Bytes>, ClientError> {
    let root = Cred::ROOT;
    if let Some(state) = state_of(fs.clone()).await? {
        return Ok(Some(state));
    }
    if !fs.tree().is_empty(InodeId::ROOT).await? {
        return Ok(None);
    }
    let closed = SetAttr { mode: Some(0o700), uid: Some(0), gid: Some(0), ..SetAttr::default() };
    fs.set(&root, InodeId::ROOT, closed).await?;
    fs.removexattr(&root, InodeId::ROOT, b"system.posix_acl_access").await?;
    fs.removexattr(&root, InodeId::ROOT, b"system.posix_acl_default").await?;
    // A user may have created an entry before the root was closed.
    if !fs.tree().is_empty(InodeId::ROOT).await? {
        return Ok(None);
    }
    set_state(fs, key).await?;
    Ok(Some(Bytes::copy_from_slice(key.as_bytes())))
}

async fn set_state(fs: Filesystem, state: &str) -> Result<(), ClientError> {
    set_root_attribute(fs, DOWNLOAD_XATTR, state).await
}

async fn set_root_attribute(fs: Filesystem, name: &str, value: &str) -> Result<(), ClientError> {
    fs.setxattr(&Cred::ROOT, InodeId::ROOT, name.as_bytes(), value.as_bytes(), XattrWhen::Always).await
}

/// Gives the filesystem the compression of the uploaded one, if this release has it.
async fn set_compression(work: &Work, manifest: &Manifest) -> Result<(), TierError> {
    let Some(compression) = manifest.compression.parse::<Compression>().ok() else { return Ok(()) };
    let map = work.stores.map().await?;
    let differing = map.filesystems.iter().find(|fs| fs.id == work.fs && fs.compression != compression);
    let Some(name) = differing.map(|fs| fs.name.clone()) else { return Ok(()) };
    let updated = work.stores.cluster().administer(AdminRequest::UpdateFs { name, compression }).await;
    updated.map(drop).map_err(|failure| error::filesystem("", failure))
}

/// Creates the inodes of a tree.
struct Builder<'a> {
    work: &'a Work,
    /// The root's [`DOWNLOAD_XATTR`] for as long as this task may go on.
    state: String,
    repository: &'a Repository,
    tier: TierId,
    tree: &'a Tree,
    etags: BTreeMap<String, String>,
    /// The directories that have been created, by id.
    directories: BTreeMap<u64, InodeId>,
}

impl Builder<'_> {
    /// Fails with a transient error if another task has finished the download. The next attempt then finds that.
    async fn need_unfinished(&self) -> Result<(), TierError> {
        let get = |fs: Filesystem| {
            async move { fs.getxattr(&Cred::ROOT, InodeId::ROOT, DOWNLOAD_XATTR.as_bytes()).await }.boxed()
        };
        match self.work.retry_on_fs("", get).await {
            Ok(state) if state == self.state.as_bytes() => Ok(()),
            Ok(_) | Err(TierError::Filesystem { errno: Errno::NoData, .. }) => {
                Err(TierError::Filesystem { path: "/".to_owned(), errno: Errno::Again })
            }
            Err(error) => Err(error),
        }
    }

    async fn make_directories(&mut self) -> Result<(), TierError> {
        let tree = self.tree;
        for level in tree.levels() {
            for batch in level.chunks(CONCURRENCY) {
                self.need_unfinished().await?;
                let mut making = Vec::new();
                for node in batch {
                    making.push(self.make_directory(node).boxed());
                }
                let made = try_join_all(making).await?;
                self.directories.extend(made);
            }
        }
        Ok(())
    }

    async fn make_directory(&self, node: &Node) -> Result<(u64, InodeId), TierError> {
        let (parent, name) = &self.tree.names(node.id)[0];
        let (parent, name, path) = (self.directories[parent], name.as_slice(), self.tree.path(node.id));
        let make = move |fs: Filesystem| async move { fs.make_dir(&Cred::ROOT, parent, name, 0o700).await }.boxed();
        Ok((node.id, self.work.retry_on_fs(&path, make).await?.ino))
    }

    async fn finish_directories(&self) -> Result<(), TierError> {
        for level in self.tree.levels() {
            for batch in level.chunks(CONCURRENCY) {
                self.need_unfinished().await?;
                let mut finishing = Vec::new();
                for node in batch {
                    finishing.push(self.finish_directory(node).boxed());
                }
                try_join_all(finishing).await?;
            }
        }
        Ok(())
    }

    async fn finish_directory(&self, node: &Node) -> Result<(), TierError> {
        let (ino, path) = (self.directories[&node.id], self.tree.path(node.id));
        self.work.retry_on_fs(&path, move |fs| set_attributes(fs, ino, node).boxed()).await
    }

    async fn make_files(&self, manifest: &Manifest) -> Result<(), TierError> {
        let mut inodes = self.repository.inodes(&manifest.layers);
        loop {
            let mut making = Vec::new();
            while making.len() < CONCURRENCY {
                let Some(node) = inodes.next_file(self.tree).await? else { break };
                making.push(self.make_file(node).boxed());
            }
            if making.is_empty() {
                return Ok(());
            }
            self.need_unfinished().await?;
            try_join_all(making).await?;
        }
    }

    async fn make_file(&self, node: Node) -> Result<(), TierError> {
        let counted = self.work.found(node.data.iter().map(|(_, data)| data.len).sum());
        let (node, extents, path) = (&node, self.extents(&node), self.tree.path(node.id));
        let extents = extents.as_slice();
        self.work.retry_on_fs(&path, move |fs| self.create(fs, node, extents).boxed()).await?;
        counted.finish();
        Ok(())
    }

    /// Returns a file's extents. Records that follow each other in the file and in a pack become one.
    fn extents(&self, node: &Node) -> Vec<Extent> {
        let mut extents: Vec<Extent> = Vec::new();
        for (at, data) in &node.data {
            let key = self.repository.locator().key(&data.pack.key);
            if let Some(Extent { range, location: Location::Object(last) }) = extents.last_mut()
                && (range.end(), last.offset + range.len) == (*at, data.offset)
                && last.key == key
            {
                range.len += data.len;
                continue;
            }
            // The checksums identify a pack, so a read accepts another ETag.
            let etag = self.etags.get(&data.pack.key).cloned().unwrap_or_else(|| "unknown".to_owned());
            let object = ObjectRef { tier: self.tier, key, etag, object_bytes: data.pack.bytes, offset: data.offset };
            extents.push(Extent { range: ByteRange::new(*at, data.len), location: Location::Object(object) });
        }
        extents
    }

    /// Creates an inode that is not a directory, with all its names.
    async fn create(&self, fs: Filesystem, node: &Node, extents: &[Extent]) -> Result<(), ClientError> {
        let names = self.tree.names(node.id);
        let ino =
            create_inode(&fs, (node, node.inode.mode), extents, (self.directories[&names[0].0], &names[0].1)).await?;
        for (parent, name) in &names[1..] {
            match fs.link(&Cred::ROOT, ino, self.directories[parent], name).await {
                Err(ClientError::Posix(Errno::Exists)) => {}
                linked => linked.map(drop)?,
            }
        }
        set_attributes(fs, ino, node).await
    }
}

/// Creates an inode that is not a directory, with this mode and one name.
async fn create_inode(
    fs: &Filesystem,
    (node, mode): (&Node, u16),
    extents: &[Extent],
    (parent, name): (InodeId, &[u8]),
) -> Result<InodeId, ClientError> {
    let (inode, root) = (&node.inode, Cred::ROOT);
    let special = match inode.kind {
        Kind::File | Kind::Directory => None,
        Kind::Symlink => Some(NewNode::Symlink(Bytes::copy_from_slice(&inode.target.0))),
        Kind::Fifo => Some(NewNode::Fifo),
        Kind::Socket => Some(NewNode::Socket),
        Kind::CharDevice => Some(NewNode::CharDevice(inode.rdev)),
        Kind::BlockDevice => Some(NewNode::BlockDevice(inode.rdev)),
    };
    let (first, rest) = extents.split_at(extents.len().min(RUNS_PER_EXCHANGE));
    let made = match special {
        Some(special) => fs.create(&root, parent, name, special, mode, false).await?,
        None => {
            let (uid, gid, size, sealed) = (inode.uid, inode.gid, inode.size, inode.sealed);
            let content = NewContent { uid, gid, mtime: inode.mtime.into(), size, extents: first.to_vec(), sealed };
            fs.mover().import(parent, name, mode, content).await?
        }
    };
    let ino = made.attr.ino;
    // An earlier attempt has filled the holes up to some point, unless the file is new.
    let mut filled_to = 0;
    if !made.created && !rest.is_empty() {
        let (_, found) = fs.mover().extents_of(ino, ByteRange::new(0, inode.size)).await?;
        filled_to = found.last().map_or(0, |last| last.range.end());
    }
    let rest = &rest[rest.partition_point(|extent| extent.range.end() <= filled_to)..];
    for extents in rest.chunks(RUNS_PER_EXCHANGE) {
        let holes = extents.iter().map(|extent| Extent { range: extent.range, location: Location::Hole }).collect();
        fs.mover().exchange(ino, holes, extents.to_vec().into(), None).await?;
    }
    Ok(ino)
}

/// Sets the owner first, because that clears set-id bits and capabilities.
async fn set_attributes(fs: Filesystem, ino: InodeId, node: &Node) -> Result<(), ClientError> {
    let (inode, root) = (&node.inode, Cred::ROOT);
    // A regular file is created with its owner.
    if inode.kind != Kind::File {
        fs.set(&root, ino, SetAttr { uid: Some(inode.uid), gid: Some(inode.gid), ..SetAttr::default() }).await?;
    }
    for xattr in &node.xattrs {
        fs.setxattr(&root, ino, &xattr.name.0, &xattr.value.0, XattrWhen::Always).await?;
    }
    let set = SetAttr {
        mode: (inode.kind != Kind::Symlink).then_some(inode.mode),
        atime: Some(SetTime::At(node.atime.into())),
        mtime: Some(SetTime::At(inode.mtime.into())),
        ..SetAttr::default()
    };
    fs.set(&root, ino, set).await.map(drop)
}
