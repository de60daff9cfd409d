//! Looks up names below `.snapshots`, and reads attributes and extended attributes.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, SnapshotReader};
use forebay_fuse::abi::{self, Caller, Entry, NodeId, Time};
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, FsId, InodeId};
use forebay_wire::snapshot::DIRECTORY;

use crate::fuse::groups::GroupCache;
use crate::fuse::{FrozenLocks, convert, xattrs};
use crate::restart::state::{SavedSnapshotNode, SavedSnapshots};
use crate::snapshots::catalog::{CATALOG_TTL, Catalog, Ready};
use crate::snapshots::listings::Listings;
use crate::snapshots::nodes::{DIRECTORY_NODE, Nodes, shown_number};

/// How long the kernel caches names and attributes inside a snapshot. Only its deletion changes them.
pub(super) const SNAPSHOT_TTL: Duration = Duration::from_secs(60);

/// An inode of a snapshot that the kernel knows.
#[derive(Clone)]
pub(super) struct Node {
    pub reader: SnapshotReader,
    pub ino: InodeId,
    /// Whether it has an ACL or any other extended attribute.
    has_xattrs: bool,
}

/// `.snapshots` and everything below it.
pub(super) struct Tree {
    fs: Filesystem,
    catalog: Catalog,
    nodes: Mutex<Nodes<Node>>,
    groups: GroupCache,
    pub listings: Listings,
    pub locks: FrozenLocks,
    pub is_exported: bool,
}

impl Tree {
    pub fn new(fs: Filesystem, locks: FrozenLocks, is_exported: bool) -> Self {
        Self {
            fs,
            catalog: Catalog::default(),
            nodes: Mutex::new(Nodes::new()),
            groups: GroupCache::default(),
            listings: Listings::default(),
            locks,
            is_exported,
        }
    }

    fn nodes(&self) -> MutexGuard<'_, Nodes<Node>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn save(&self) -> SavedSnapshots {
        let known = self.nodes();
        let nodes = known.all().map(|(node, (snapshot, ino), lookups, &Node { has_xattrs, .. })| SavedSnapshotNode {
            node: node.0,
            snapshot,
            ino,
            lookups,
            has_xattrs,
        });
        SavedSnapshots { last_node: known.last, nodes: nodes.collect(), listings: self.listings.save() }
    }

    pub fn restore(&self, saved: SavedSnapshots) {
        let (mut nodes, mut readers) = (self.nodes(), HashMap::new());
        nodes.last = saved.last_node;
        for SavedSnapshotNode { node, snapshot, ino, lookups, has_xattrs } in saved.nodes {
            let reader = readers.entry(snapshot).or_insert_with(|| self.fs.snapshot(snapshot)).clone();
            nodes.inherit(NodeId(node), (snapshot, ino), lookups, Node { reader, ino, has_xattrs });
        }
        self.listings.restore(saved.listings);
    }

    /// The inode of a node. An unknown one comes from an old file handle.
    pub fn node(&self, node: NodeId) -> Result<Node, ClientError> {
        Ok(self.nodes().get(node).cloned().ok_or(Errno::Stale)?)
    }

    /// Ends some lookups of a node.
    pub fn drop_lookups(&self, node: NodeId, lookups: u64) {
        let forgotten = self.nodes().forget(node, lookups);
        if let Some(node) = forgotten {
            node.reader.release(node.ino);
        }
    }

    pub fn cred(&self, caller: Caller) -> Cred {
        self.groups.cred(caller)
    }

    pub async fn snapshots(&self, max_age: Duration) -> Result<Ready, ClientError> {
        self.catalog.get(&self.fs, max_age).await
    }

    /// Whether the root's `.snapshots` is this tree. A real entry of that name is shown while there is no snapshot.
    pub async fn is_shown(&self) -> Result<bool, ClientError> {
        if !self.snapshots(CATALOG_TTL).await?.is_empty() {
            return Ok(true);
        }
        match self.fs.lookup(&Cred::ROOT, InodeId::ROOT, DIRECTORY.as_bytes()).await {
            Ok(_) => Ok(false),
            Err(ClientError::Posix(Errno::NoEntry)) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// The entry of `.snapshots` itself. Its times are those of the newest snapshot.
    pub async fn directory_entry(&self) -> Result<Entry, ClientError> {
        let time = Time { secs: self.snapshots(CATALOG_TTL).await?.last().map_or(0, |entry| entry.time_s), nanos: 0 };
        let attr = abi::Attr {
            ino: DIRECTORY_NODE.0,
            mode: convert::kind(FileKind::Directory) | 0o555,
            // One link means that subdirectories are not counted.
            nlink: 1,
            block_bytes: convert::BLOCK_BYTES,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            ..abi::Attr::default()
        };
        Ok(Entry { node: DIRECTORY_NODE, generation: 0, entry_timeout: CATALOG_TTL, attr_timeout: CATALOG_TTL, attr })
    }

    /// Builds an entry reply, which counts as a lookup.
    pub fn entry(&self, reader: &SnapshotReader, attr: &Attr) -> Entry {
        let has_xattrs = attr.acl || attr.xattrs || attr.capability;
        let node = Node { reader: reader.clone(), ino: attr.ino, has_xattrs };
        let shown = kernel_attr(reader.id(), attr);
        Entry {
            node: self.nodes().look_up((reader.id(), attr.ino), node),
            // After a remount, a counted node id may belong to another file. The kernel keeps 32 bits.
            generation: u64::from((shown.ino ^ (shown.ino >> 32)) as u32),
            // A snapshot's name can pass to a new snapshot.
            entry_timeout: if attr.ino == InodeId::ROOT { CATALOG_TTL } else { SNAPSHOT_TTL },
            attr_timeout: SNAPSHOT_TTL,
            attr: shown,
        }
    }

    /// Looks up any name except `..` of `.snapshots`, which is a live directory.
    pub async fn find(&self, caller: Caller, parent: NodeId, name: &[u8]) -> Result<Entry, ClientError> {
        if parent == DIRECTORY_NODE {
            return if name == b"." { self.directory_entry().await } else { self.find_snapshot(name).await };
        }
        let (reader, ino) = match (self.node(parent), super::nodes::key_of(parent)) {
            // A file handle of another mount, or of a node that the kernel has forgotten.
            (Err(_), Some((id, ino))) if name == b"." => (self.reader_of(id).await?, ino),
            (node, _) => node.map(|node| (node.reader, node.ino))?,
        };
        let attr = match name {
            b"." => reader.getattr(ino).await?,
            b".." if ino == InodeId::ROOT => return self.directory_entry().await,
            b".." => reader.lookup(&Cred::ROOT, ino, name).await?,
            _ => match reader.lookup(&self.cred(caller), ino, name).await {
                Err(ClientError::Posix(Errno::NoEntry)) => return Ok(Entry::missing(SNAPSHOT_TTL)),
                found => found?,
            },
        };
        Ok(self.entry(&reader, &attr))
    }

    /// A reader of one of this filesystem's snapshots.
    async fn reader_of(&self, id: FsId) -> Result<SnapshotReader, ClientError> {
        for max_age in [CATALOG_TTL, Duration::ZERO] {
            if self.snapshots(max_age).await?.iter().any(|entry| entry.id == id) {
                let known = self.nodes().find((id, InodeId::ROOT)).map(|root| root.reader.clone());
                return Ok(known.unwrap_or_else(|| self.fs.snapshot(id)));
            }
        }
        Err(Errno::Stale.into())
    }

    /// Looks up a snapshot's root. A miss is never cached, so a new snapshot appears at once.
    async fn find_snapshot(&self, name: &[u8]) -> Result<Entry, ClientError> {
        for max_age in [CATALOG_TTL, Duration::ZERO] {
            let ready = self.snapshots(max_age).await?;
            let Some(id) = ready.iter().find(|entry| entry.name.as_bytes() == name).map(|entry| entry.id) else {
                continue;
            };
            let known = self.nodes().find((id, InodeId::ROOT)).map(|root| root.reader.clone());
            let reader = known.unwrap_or_else(|| self.fs.snapshot(id));
            match reader.getattr(InodeId::ROOT).await {
                // It has been deleted since the list was fetched.
                Err(ClientError::Posix(Errno::Stale)) => {}
                root => return Ok(self.entry(&reader, &root?)),
            }
        }
        Err(Errno::NoEntry.into())
    }

    /// A node's attributes and their cache timeout.
    pub async fn attributes(&self, node: NodeId) -> Result<(abi::Attr, Duration), ClientError> {
        if node == DIRECTORY_NODE {
            return Ok((self.directory_entry().await?.attr, CATALOG_TTL));
        }
        let Node { reader, ino, .. } = self.node(node)?;
        Ok((kernel_attr(reader.id(), &reader.getattr(ino).await?), SNAPSHOT_TTL))
    }

    /// The kernel also gets ACLs this way, for its permission checks.
    pub async fn xattr(&self, caller: Caller, node: NodeId, name: &[u8]) -> Result<Bytes, ClientError> {
        if node == DIRECTORY_NODE {
            return Err(Errno::NoData.into());
        }
        let Node { reader, ino, has_xattrs } = self.node(node)?;
        if xattrs::is_computed(name) {
            xattrs::compute(name, &reader.getattr(ino).await?)
        } else if name == xattrs::WARM_BYTES {
            let (map, attr) = (self.fs.cluster().map().await?, reader.getattr(ino).await?);
            if !map.has_warm_drives() || attr.kind != FileKind::Regular {
                return Err(Errno::NoData.into());
            }
            let extents = reader.extents(ino, ByteRange::new(0, attr.size)).await?;
            Ok(xattrs::warm_part(&map, &extents).to_string().into())
        } else if has_xattrs {
            reader.getxattr(&self.cred(caller), ino, name).await
        } else {
            Err(Errno::NoData.into())
        }
    }

    /// The names of a node's extended attributes, each followed by a NUL.
    pub async fn xattr_names(&self, caller: Caller, node: NodeId) -> Result<Bytes, ClientError> {
        if node == DIRECTORY_NODE {
            return Ok(Bytes::new());
        }
        let Node { reader, ino, has_xattrs } = self.node(node)?;
        let names = if has_xattrs { reader.listxattr(&self.cred(caller), ino).await? } else { Vec::new() };
        Ok(xattrs::name_list(&names))
    }
}

fn kernel_attr(snapshot: FsId, attr: &Attr) -> abi::Attr {
    abi::Attr { ino: shown_number(snapshot, attr.ino), ..convert::kernel_attr(attr) }
}
