//! The check of a filesystem's metadata, and its repair.
//!
//! [`Export::examine`](crate::Export::examine) reads one shard as it is at one moment and checks what the shard can tell
//! alone. An
//! [`Examination`] puts together what all shards tell, has what looks wrong between them looked at again while it is at
//! rest, and chooses repairs. `repair` carries those out, as entries of the log.
//!
//! Memory: an examination is made in parts of at most about [`PART_INODES`] inodes, and keeps 16 bytes for each directory.

mod census;
mod examine;
mod loans;
mod look;
mod names;
mod owners;
mod plan;
pub(crate) mod repair;
mod space;
mod splits;
mod tiers;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_env::Kv;
use forebay_types::{FileKind, FsId, InodeId, Timestamp};
use forebay_wire::meta::{Finding, FsckPage, Held, InodeFacts, NameFacts, Part, SplitOf};

use crate::error::{Fault, ShardError};
use crate::shard::Shard;
use crate::split;

pub use census::{Answer, Ask, Examination, Summary};
pub use examine::Scope;
pub(crate) use look::Watch;

/// Inodes, and stripes, that an examination looks at in one part.
pub const PART_INODES: u64 = 1 << 20;

impl<K: Kv + Clone> Shard<K> {
    /// Checks every rule that one shard can check by itself, of all filesystems. Keeps all that it reads: for tests and
    /// for a stopped shard.
    pub fn fsck(&self) -> Result<Vec<Finding>, ShardError> {
        let mut all = FsckPage::default();
        let scope = Scope { fs: None, part: Part::ALL, only: BTreeSet::new() };
        self.export().examine(&scope, &mut |page| {
            all.inodes.extend(page.inodes);
            all.names.extend(page.names);
            all.holds.extend(page.holds);
            all.splits.extend(page.splits);
            all.findings.extend(page.findings);
            true
        })?;
        // Without its filesystem an inode's number means nothing; where there are several, other shards' rules are theirs.
        let filesystems: BTreeSet<FsId> = self.filesystems()?.into_iter().collect();
        if let (Some(fs), 1) = (filesystems.first(), filesystems.len()) {
            let moving = match self.on_their_way(*fs, &all) {
                Ok(moving) => moving,
                Err(Fault::Broken(error)) => return Err(error),
                // What stands in the way is damaged, and has been found.
                Err(Fault::Refused(_)) => BTreeSet::new(),
            };
            let found = self.alone(*fs, &all, &moving);
            all.findings.extend(found);
        }
        Ok(all.findings)
    }

    /// Names that are on their way to a part of their directory, and may be there already.
    fn on_their_way(&self, fs: FsId, all: &FsckPage) -> Result<BTreeSet<(InodeId, Bytes)>, Fault> {
        let (tx, mut names) = (self.view(Timestamp::default()), BTreeSet::new());
        for facts in all.splits.iter().filter(|facts| matches!(facts.of, SplitOf::Directory { .. })) {
            let inode = tx.inode(fs, facts.ino)?;
            let Some(split) = inode.as_ref().and_then(|inode| inode.split()) else { continue };
            let window = split::window(&tx, fs, facts.ino, split)?;
            names.extend(window.into_iter().map(|(_, moved)| (facts.ino, moved.name)));
        }
        Ok(names)
    }

    /// What is wrong with names that lead to this shard's own inodes. `moving`: these do not count where they come from.
    fn alone(&self, fs: FsId, all: &FsckPage, moving: &BTreeSet<(InodeId, Bytes)>) -> Vec<Finding> {
        let inodes: BTreeMap<InodeId, &InodeFacts> = all.inodes.iter().map(|facts| (facts.ino, facts)).collect();
        let held: BTreeSet<_> = all.holds.iter().map(|hold| &hold.what).collect();
        let (mut findings, mut links) = (Vec::new(), BTreeMap::<InodeId, u32>::new());
        // What a held name leads to may be gone already: an exchange has given it its new name, which was removed.
        let free = |name: &&NameFacts| !held.contains(&Held::Name { dir: name.dir, name: name.name.clone() });
        let stays = |name: &&NameFacts| !moving.contains(&(name.dir, name.name.clone()));
        for name in all.names.iter().filter(|name| name.ino.shard() == self.id()).filter(free).filter(stays) {
            if inodes.get(&name.ino).is_none_or(|inode| inode.kind != name.kind) {
                let (dir, ino, name) = (name.dir, name.ino, name.name.clone());
                findings.push(Finding::DanglingName { fs, dir, name, ino });
            } else {
                *links.entry(name.ino).or_default() += 1;
            }
        }
        // More are names in other shards.
        let fewer = |(ino, found): (InodeId, u32)| {
            let inode = inodes.get(&ino).filter(|inode| inode.kind != FileKind::Directory && inode.nlink < found)?;
            Some(Finding::Links { fs, ino, said: inode.nlink, found })
        };
        findings.extend(links.into_iter().filter_map(fewer));
        findings
    }
}
