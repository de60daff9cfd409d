//! Split directories behave like unsplit ones, even during the split.

mod histories;
mod listing;
mod whole;

use bytes::Bytes;
use forebay_types::{Attr, Cred, Errno, InodeId, SessionId};
use forebay_wire::meta::{DirEntry, Layout, MetaError, MetaReply, MutateOp, NewNode, ReadOp, SetAttr};

use super::world::{FS, World, entry, make};
use crate::listing::{NextReads, Page, PartRead, Walk};

const ROOT: Cred = Cred::ROOT;
/// The most entries that a directory can have without being split.
const FEW: u64 = 20;

/// The simulated client. It caches partition layouts, and refetches one when a shard replies `Split`.
impl World {
    pub fn place(&self, dir: InodeId, name: &str) -> InodeId {
        self.layouts.get(&dir).map_or(dir, |layout| layout.parts[layout.part_of(name.as_bytes())])
    }

    /// Fetches a directory's layout. Returns whether it is split.
    pub fn learn(&mut self, dir: InodeId) -> bool {
        match self.read(&ROOT, dir.shard(), &ReadOp::Layout { dir }) {
            Ok(MetaReply::Layout(layout)) => drop(self.layouts.insert(dir, *layout)),
            Ok(MetaReply::Done) | Err(Errno::NoEntry) => return false,
            other => panic!("{other:?}"),
        }
        true
    }

    /// Sends a mutation to the partitions that hold its names, and retries if a cached layout is stale.
    pub fn at_names(
        &mut self,
        cred: &Cred,
        names: &[(InodeId, &str)],
        op: impl Fn(&[InodeId]) -> MutateOp,
    ) -> Result<MetaReply, Errno> {
        for _ in 0..10_000 {
            let places: Vec<InodeId> = names.iter().map(|(dir, name)| self.place(*dir, name)).collect();
            match self.call(cred, places[0].shard(), op(&places)) {
                Err(MetaError::Split { dir }) => {
                    assert!(self.learn(dir), "{dir} is not split");
                    self.happen();
                }
                Err(MetaError::Posix(errno)) => return Err(errno),
                Err(other) => panic!("{other}"),
                Ok(reply) => return Ok(reply),
            }
        }
        panic!("sent from part to part for ever: {names:?}");
    }

    pub fn look_up(&mut self, dir: InodeId, name: &str) -> Result<InodeId, Errno> {
        for _ in 0..10_000 {
            let parent = self.place(dir, name);
            let op = ReadOp::Lookup { parent, name: Bytes::copy_from_slice(name.as_bytes()) };
            let host = &mut self.hosts[usize::from(parent.shard().0)];
            match host.shard.read(FS, SessionId(7), &ROOT, &op, &mut host.opens) {
                MetaReply::Error(MetaError::Split { dir }) => drop(self.learn(dir)),
                MetaReply::Error(MetaError::Busy) => self.happen(),
                MetaReply::Error(MetaError::Posix(errno)) => return Err(errno),
                reply => return Ok(entry(&reply)),
            }
        }
        panic!("cannot look up {name}");
    }

    pub fn make_file(&mut self, cred: &Cred, dir: InodeId, name: &str) -> Result<InodeId, Errno> {
        self.at_names(cred, &[(dir, name)], |at| make(at[0], name, NewNode::File, 0o644)).map(|reply| entry(&reply))
    }

    pub fn make_dir(&mut self, dir: InodeId, name: &str) -> Result<InodeId, Errno> {
        let op = |at: &[InodeId]| MutateOp::Mkdir {
            parent: at[0],
            name: Bytes::copy_from_slice(name.as_bytes()),
            mode: 0o755.into(),
        };
        self.at_names(&ROOT, &[(dir, name)], op).map(|reply| entry(&reply))
    }

    pub fn remove_file(&mut self, cred: &Cred, dir: InodeId, name: &str) -> Result<MetaReply, Errno> {
        let name_bytes = Bytes::copy_from_slice(name.as_bytes());
        self.at_names(cred, &[(dir, name)], |at| MutateOp::Unlink { parent: at[0], name: name_bytes.clone() })
    }

    pub fn remove_dir(&mut self, dir: InodeId, name: &str) -> Result<MetaReply, Errno> {
        let name_bytes = Bytes::copy_from_slice(name.as_bytes());
        self.at_names(&ROOT, &[(dir, name)], |at| MutateOp::Rmdir {
            parent: at[0],
            name: name_bytes.clone(),
            expected: Vec::new(),
        })
    }

    pub fn set(&mut self, cred: &Cred, ino: InodeId, set: SetAttr) -> Result<MetaReply, MetaError> {
        self.call(cred, ino.shard(), MutateOp::SetAttr { ino, set })
    }

    /// Attributes as an application sees them, combined over all partitions.
    pub fn whole_attr(&mut self, ino: InodeId) -> Attr {
        let mut attr = self.attr(ino);
        if attr.parts > 0 {
            assert!(self.learn(ino));
            let others: Vec<InodeId> = self.layouts[&ino].parts[1..].to_vec();
            for part in others {
                let other = self.attr(part);
                attr.size += other.size;
                attr.nlink += other.nlink - 2;
                (attr.mtime, attr.ctime) = (attr.mtime.max(other.mtime), attr.ctime.max(other.ctime));
            }
        }
        attr
    }

    fn page(&mut self, layout: &Layout, read: PartRead) -> Page {
        let PartRead { part, after, below, limit } = read;
        let part = layout.parts[part];
        let op = ReadOp::ReadPart { part, after, below, limit, with_attrs: false, held: false };
        match self.read(&ROOT, part.shard(), &op) {
            Ok(MetaReply::Entries { entries, end }) => (entries, end),
            other => panic!("{other:?}"),
        }
    }

    /// A few entries after a cookie, and whether the listing has ended.
    pub fn some_entries(&mut self, dir: InodeId, after: u64, limit: u32, meanwhile: &mut dyn FnMut(&mut Self)) -> Page {
        if !self.layouts.contains_key(&dir) && !self.learn(dir) {
            let op = ReadOp::ReadDir { dir, after, limit, with_attrs: false };
            match self.read(&ROOT, dir.shard(), &op) {
                Ok(MetaReply::Entries { entries, end }) => return (entries, end),
                other => panic!("{other:?}"),
            }
        }
        let layout = self.layouts[&dir].clone();
        let mut walk = Walk::new(after, limit);
        while let Some(turn) = walk.ask(&layout) {
            let reads = match &turn {
                NextReads::End => Vec::new(),
                NextReads::Added(read) => vec![*read],
                NextReads::Moved(first, others) => [*first].into_iter().chain(others.iter().copied()).collect(),
            };
            let mut pages = Vec::new();
            for read in reads {
                pages.push(self.page(&layout, read));
                meanwhile(self);
            }
            walk.answered(&turn, pages);
        }
        walk.page()
    }

    /// Lists a whole directory in pages of `limit`, and calls `meanwhile` between any two requests.
    pub fn list(&mut self, dir: InodeId, limit: u32, meanwhile: &mut dyn FnMut(&mut Self)) -> Vec<DirEntry> {
        let (mut all, mut after): (Vec<DirEntry>, u64) = (Vec::new(), 0);
        loop {
            let (entries, end) = self.some_entries(dir, after, limit, meanwhile);
            assert!(entries.len() <= limit as usize);
            after = entries.last().map_or(after, |entry| entry.cookie);
            assert!(all.last().is_none_or(|last| entries.iter().all(|entry| entry.cookie > last.cookie)));
            assert!(end || !entries.is_empty(), "the listing makes no progress");
            all.extend(entries);
            if end {
                return all;
            }
        }
    }

    /// A directory's entry names, sorted.
    pub fn names(&mut self, dir: InodeId) -> Vec<String> {
        let name = |entry: &DirEntry| String::from_utf8_lossy(&entry.name).into_owned();
        let mut names: Vec<String> = self.list(dir, 50, &mut |_| {}).iter().skip(2).map(name).collect();
        names.sort_unstable();
        names
    }
}

/// Creates a directory in the root with `names` entries, and waits until it is split.
fn split_directory(world: &mut World, names: usize) -> InodeId {
    let dir = world.mkdir(&ROOT, InodeId::ROOT, "d", 0o777);
    for n in 0..names {
        world.make_file(&ROOT, dir, &format!("f{n:04}")).unwrap();
    }
    world.settle();
    assert!(world.learn(dir), "not split");
    assert_eq!(world.layouts[&dir].until, None);
    dir
}
