//! Reads the inodes of an upload, and their data.

use std::collections::{BTreeSet, VecDeque};

use forebay_tier::upload::{Data, Kind, Malformed, Manifest, Merge, Node, Object, Parts, Tree, TreeBuilder, hash};
use forebay_types::ByteRange;
use forebay_wire::tier::TierError;

use super::{READ_BYTES, Repository};

/// Ranges of packs that a [`PackReader`] keeps. The files of an incremental upload alternate between packs.
const WINDOWS: usize = 16;

/// The inodes of an upload, in order of their ids.
pub struct Inodes {
    repository: Repository,
    merge: Merge,
}

impl Repository {
    /// Starts to read the inodes that `layers` describe.
    pub fn inodes(&self, layers: &[Vec<Object>]) -> Inodes {
        Inodes { repository: self.clone(), merge: Merge::new(layers) }
    }

    /// Reads and checks all records of the upload. Returns its tree, and the packs that have its data.
    pub async fn tree(&self, manifest: &Manifest) -> Result<(Tree, BTreeSet<Object>), TierError> {
        let (mut inodes, mut builder) = (self.inodes(&manifest.layers), TreeBuilder::default());
        let mut packs = BTreeSet::new();
        while let Some(mut node) = inodes.next_node().await? {
            for (_, data) in std::mem::take(&mut node.data) {
                packs.insert(data.pack);
            }
            builder.add(node);
        }
        Ok((builder.finish(manifest.root).map_err(|fault| self.malformed(fault))?, packs))
    }

    /// Returns a reader of the data in the repository's packs.
    pub fn packs(&self) -> PackReader {
        PackReader { repository: self.clone(), windows: VecDeque::new() }
    }

    fn malformed(&self, fault: Malformed) -> TierError {
        self.damaged(&self.locator.manifest_key(), fault.0)
    }

    async fn read_object(&self, object: &Object, range: ByteRange) -> Result<Vec<u8>, TierError> {
        let found = self.head(object).await?;
        self.read(&self.locator.key(&object.key), &found.etag, object.bytes, range).await
    }
}

impl Inodes {
    /// Returns the id and the values of the next inode.
    pub(crate) async fn next_parts(&mut self) -> Result<Option<(u64, Parts)>, TierError> {
        let repository = &self.repository;
        loop {
            while let Some((layer, segment)) = self.merge.wanted() {
                let data = repository.read_object(&segment, ByteRange::new(0, segment.bytes)).await?;
                let key = repository.locator.key(&segment.key);
                self.merge.feed(layer, &data).map_err(|fault| repository.damaged(&key, fault.0))?;
            }
            match self.merge.pop() {
                Some((_, parts)) if parts.is_empty() => {}
                next => return Ok(next),
            }
        }
    }

    pub(super) async fn next_node(&mut self) -> Result<Option<Node>, TierError> {
        let Some((id, parts)) = self.next_parts().await? else { return Ok(None) };
        Node::new(id, parts).map(Some).map_err(|fault| self.repository.malformed(fault))
    }

    /// Returns the next inode that has a name in `tree` and is not a directory.
    pub async fn next_file(&mut self, tree: &Tree) -> Result<Option<Node>, TierError> {
        while let Some(node) = self.next_node().await? {
            if node.inode.kind != Kind::Directory && !tree.names(node.id).is_empty() {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }
}

/// A verified range of a pack.
struct Window {
    pack: Object,
    offset: u64,
    data: Vec<u8>,
}

impl Window {
    fn get(&self, data: &Data) -> Option<&[u8]> {
        let start = data.offset.checked_sub(self.offset).filter(|_| self.pack == data.pack)? as usize;
        self.data.get(start..start + data.len as usize)
    }
}

/// Reads data records. It reads ahead, because a pack holds files in order of their ids.
pub struct PackReader {
    repository: Repository,
    /// Most recently used first.
    windows: VecDeque<Window>,
}

impl PackReader {
    /// Returns the data of a record of a [`Node`], after checking its hash.
    pub async fn read(&mut self, data: &Data) -> Result<&[u8], TierError> {
        let known = self.windows.iter().position(|window| window.get(data).is_some());
        let window = match known.and_then(|at| self.windows.remove(at)) {
            Some(window) => window,
            None => self.fetch(data).await?,
        };
        self.windows.truncate(WINDOWS - 1);
        self.windows.push_front(window);
        match self.windows[0].get(data) {
            Some(bytes) if hash(bytes) == data.hash => Ok(bytes),
            _ => {
                let reason = format!("the data at offset {} does not have its recorded hash", data.offset);
                Err(self.repository.damaged(&self.repository.locator.key(&data.pack.key), reason))
            }
        }
    }

    async fn fetch(&self, data: &Data) -> Result<Window, TierError> {
        let ahead = ByteRange::between(data.offset, data.pack.bytes.min(data.offset + READ_BYTES));
        let read = match self.repository.read_object(&data.pack, ahead).await {
            // The damage may be in another file's data.
            Err(TierError::Verify { .. }) => {
                self.repository.read_object(&data.pack, ByteRange::new(data.offset, data.len)).await?
            }
            read => read?,
        };
        Ok(Window { pack: data.pack.clone(), offset: data.offset, data: read })
    }
}
