//! Split directories: routes each operation to the partition that holds its name, and merges attributes and listings.
//! [`forebay_cache::PartitionMap`] caches the layouts.

use std::sync::Arc;

use forebay_cache::{SparseMutex, merge_attrs};
use forebay_meta::listing::{NextReads, Page, PartRead, Walk};
use forebay_types::{Attr, Cred, Errno, InodeId};
use forebay_wire::level::Level;
use forebay_wire::meta::{DirEntry, Layout, MetaAnswer, MetaError, MetaReply, ReadOp};

use crate::ClientError;
use crate::namespace::expect_attr;
use crate::namespace::reader::NamespaceReader;

/// The layouts of split directories, shared between tasks.
#[derive(Default)]
pub(crate) struct PartitionMap(SparseMutex<forebay_cache::PartitionMap>);

impl PartitionMap {
    /// A directory's layout, if it is known to be split.
    pub fn layout(&self, dir: InodeId) -> Option<Arc<Layout>> {
        self.0.if_used(|map| map.layout(dir))
    }

    /// See [`forebay_cache::PartitionMap::settled_layout`].
    pub fn settled_layout(&self, first: &Attr) -> Option<Arc<Layout>> {
        self.0.if_used(|map| map.settled_layout(first))
    }

    /// A directory's partitions, except the first.
    pub fn others(&self, dir: InodeId) -> Vec<InodeId> {
        self.0.if_used(|map| map.others(dir))
    }

    /// The partition that holds a name.
    pub fn place(&self, dir: InodeId, name: &[u8]) -> InodeId {
        self.0.if_used(|map| Some(map.place(dir, name))).unwrap_or(dir)
    }

    /// The directory that a partition belongs to. Any other inode maps to itself.
    pub fn home(&self, ino: InodeId) -> InodeId {
        self.0.if_used(|map| Some(map.home(ino))).unwrap_or(ino)
    }

    /// See [`forebay_cache::PartitionMap::is_being_split`].
    pub fn is_being_split(&self, dir: InodeId) -> bool {
        self.0.if_used(|map| map.is_being_split(dir))
    }
}

/// Returns `None` for a partition that was removed with its directory.
fn unless_removed(fetched: Result<Attr, ClientError>) -> Result<Option<Attr>, ClientError> {
    match fetched {
        Err(ClientError::Posix(Errno::NoEntry)) => Ok(None),
        fetched => fetched.map(Some),
    }
}

/// The parameters of a listing.
#[derive(Clone, Copy)]
struct Listing<'a> {
    cred: &'a Cred,
    dir: InodeId,
    with_attrs: bool,
}

impl NamespaceReader {
    /// Fetches and caches a directory's layout. `None` if it is unsplit.
    async fn learn_layout(&self, dir: InodeId) -> Result<Option<Arc<Layout>>, ClientError> {
        let MetaAnswer { reply, .. } =
            self.shards.read_answer(dir.shard(), &Cred::ROOT, ReadOp::Layout { dir }).await?;
        match reply {
            MetaReply::Layout(layout) if layout.parts.first() == Some(&dir) => {
                Ok(Some(self.shards.leases.parts.0.lock().learn(dir, *layout)))
            }
            MetaReply::Done => Ok(None),
            MetaReply::Error(MetaError::Posix(errno)) => Err(errno.into()),
            _ => Err(ClientError::UnexpectedReply { what: "Layout" }),
        }
    }

    pub async fn is_spread(&self, dir: InodeId) -> Result<bool, ClientError> {
        Ok(self.learn_layout(dir).await?.is_some_and(|layout| layout.until.is_none()))
    }

    /// Runs `act` on the partition that holds a name, and retries if the cached layout was outdated.
    pub fn placed<T, F>(
        &self,
        (dir, name): (InodeId, &[u8]),
        act: impl Fn(InodeId) -> F,
    ) -> impl Future<Output = Result<T, ClientError>>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        self.placed_both([(dir, name), (dir, name)], move |[place, _]| act(place))
    }

    /// [`Self::placed`] with two names.
    pub async fn placed_both<T, F>(
        &self,
        names: [(InodeId, &[u8]); 2],
        act: impl Fn([InodeId; 2]) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let parts = &self.shards.leases.parts;
        let mut attempts = self.shards.cluster.retry_budget();
        loop {
            let places = names.map(|(dir, name)| parts.place(dir, name));
            match act(places).await {
                Err(ClientError::Split { dir }) => {
                    Box::pin(self.learn_layout(dir)).await?;
                    if names.map(|(dir, name)| parts.place(dir, name)) == places {
                        attempts.pause(ClientError::Split { dir }).await?;
                    }
                }
                ended => return ended,
            }
        }
    }

    /// Merges a directory's attributes with those of its other partitions.
    pub async fn whole(&self, first: Attr) -> Result<Attr, ClientError> {
        self.note_shown(&first);
        // Boxed to keep this future small, because split directories are rare.
        if first.parts == 0 { Ok(first) } else { Box::pin(self.with_others(first)).await }
    }

    async fn with_others(&self, mut first: Attr) -> Result<Attr, ClientError> {
        let (parts, dir, mut attempts) = (&self.shards.leases.parts, first.ino, self.shards.cluster.retry_budget());
        let layout = loop {
            if let Some(layout) = parts.settled_layout(&first) {
                break layout;
            }
            let known = parts.layout(dir).filter(|layout| layout.until.is_none());
            let layout = if known.is_some() { known } else { self.learn_layout(dir).await? };
            let Some(layout) = layout else { return Ok(first) };
            let Some(until) = &layout.until else {
                let Some(settled) = self.attr_from_shard(dir, ReadOp::GetAttr { ino: dir }).await? else {
                    return Ok(first);
                };
                parts.0.lock().settle(&settled);
                self.note_shown(&settled);
                first = if settled.version > first.version { settled } else { first };
                break layout;
            };
            if self.shards.cluster.level() < Level::FIVE {
                break layout;
            }
            let ask = |&part: &InodeId| self.attr_from_shard(part, ReadOp::PartAttr { part, until: until.clone() });
            match futures::future::try_join_all(Vec::from_iter(layout.parts.iter().map(ask))).await {
                Ok(all) => return Ok(merge_attrs(all[0].unwrap_or(first), all.into_iter().skip(1).flatten())),
                Err(error @ ClientError::Split { .. }) => attempts.pause(error).await?,
                Err(error) => return Err(error),
            }
        };
        let others = layout.parts.iter().skip(1).map(|part| self.attr_of_part(*part));
        let others = futures::future::try_join_all(others).await?;
        Ok(merge_attrs(first, others.into_iter().flatten()))
    }

    async fn attr_of_part(&self, ino: InodeId) -> Result<Option<Attr>, ClientError> {
        if let Some(attr) = self.shards.leases.attr(ino) {
            return Ok(Some(attr));
        }
        match self.attr_in_burst(ino).await {
            Some(found) => unless_removed(found),
            None => self.attr_from_shard(ino, ReadOp::GetAttr { ino }).await,
        }
    }

    async fn attr_from_shard(&self, part: InodeId, op: ReadOp) -> Result<Option<Attr>, ClientError> {
        unless_removed(self.shards.read(part.shard(), &Cred::ROOT, op).await.and_then(expect_attr))
    }

    /// Invalidates a directory's other partitions after this client changed the directory.
    pub fn parts_changed(&self, dir: InodeId) {
        let leases = &self.shards.leases;
        leases.parts.others(dir).into_iter().for_each(|part| leases.lock().invalidate(part));
    }

    /// Entries of a directory that may be split; see [`Self::readdir`].
    pub async fn list_parts(
        &self,
        cred: &Cred,
        dir: InodeId,
        after: u64,
        limit: u32,
        with_attrs: bool,
    ) -> Result<(Vec<DirEntry>, bool), ClientError> {
        let listing = Listing { cred, dir, with_attrs };
        let mut layout = self.shards.leases.parts.layout(dir);
        if layout.is_none() {
            match self.read_whole(listing, after, limit).await {
                Err(ClientError::Split { .. }) => layout = self.learn_layout(dir).await?,
                ended => return ended,
            }
        } else if layout.as_ref().is_some_and(|layout| layout.until.is_some()) {
            // Refresh the layout: once all entries have moved, a listing needs fewer RPCs.
            layout = self.learn_layout(dir).await?;
        }
        // It is split, or was removed since.
        let layout = layout.ok_or(Errno::NoEntry)?;
        let mut walk = Walk::new(after, limit);
        while let Some(turn) = walk.ask(&layout) {
            let pages = match &turn {
                NextReads::End => Vec::new(),
                NextReads::Added(read) => vec![self.read_part(listing, &layout, *read).await?],
                NextReads::Moved(first, others) => {
                    let mut pages = vec![self.read_part(listing, &layout, *first).await?];
                    let others = others.iter().map(|read| self.read_part(listing, &layout, *read));
                    pages.extend(futures::future::try_join_all(others).await?);
                    pages
                }
            };
            walk.answered(&turn, pages);
        }
        Ok(walk.page())
    }

    /// Reads a page of one partition.
    async fn read_part(&self, listing: Listing<'_>, layout: &Layout, read: PartRead) -> Result<Page, ClientError> {
        let Listing { cred, dir, with_attrs } = listing;
        let PartRead { part, after, below, limit } = read;
        let (ino, held) = (layout.parts[part], self.shards.opens.is_open(dir));
        let op = ReadOp::ReadPart { part: ino, after, below, limit, with_attrs, held };
        match self.local.read_entries(cred, ino, op).await {
            // The partition was removed with its directory.
            Err(ClientError::Posix(Errno::NoEntry)) if part > 0 => Ok((Vec::new(), true)),
            told => told.map(|(page, _)| page),
        }
    }

    async fn read_whole(&self, listing: Listing<'_>, after: u64, limit: u32) -> Result<Page, ClientError> {
        let Listing { cred, dir, with_attrs } = listing;
        self.local
            .read_entries(cred, dir, ReadOp::ReadDir { dir, after, limit, with_attrs })
            .await
            .map(|(page, _)| page)
    }
}
