//! Metadata check and repair (`fsck`).
//!
//! [`Export::examine`](crate::Export::examine) scans a snapshot of one shard and checks what that shard can verify
//! alone. An [`FsckDriver`] combines the reports of all shards, rechecks cross-shard mismatches while their inodes are
//! unchanged, and plans repairs. The `repair` module applies those as log entries.
//!
//! To bound memory, a check proceeds in slices of about [`PART_INODES`] inodes, and keeps 16 bytes per directory across
//! slices.

mod driver;
mod examine;
mod loans;
mod look;
mod names;
mod owners;
mod plan;
pub(crate) mod repair;
mod space;
mod splits;
pub(crate) mod tiers;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_env::Kv;
use forebay_types::{FileKind, FsId, InodeId, Timestamp};
use forebay_wire::meta::{Finding, FsckPage, Held, InodeFacts, NameFacts, Part, SplitOf};

use crate::error::{Fault, ShardError};
use crate::namespace::split;
use crate::shard::Shard;

pub use driver::{Answer, FsckDriver, FsckRequest, Summary};
pub use examine::Scope;
pub(crate) use look::Watch;

/// Number of inodes, and of stripes, per slice of a scan.
pub const PART_INODES: u64 = 1 << 20;

impl<K: Kv + Clone> Shard<K> {
    /// Checks every invariant that one shard can verify alone, for all filesystems. Keeps everything it reads in
    /// memory, so it is meant for tests and for a stopped shard.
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
        // The facts carry no filesystem id, so entries can be matched to inodes only if the shard has a single
        // filesystem.
        let filesystems: BTreeSet<FsId> = self.filesystems()?.into_iter().collect();
        if let (Some(fs), 1) = (filesystems.first(), filesystems.len()) {
            let moving = match self.in_transit(*fs, &all) {
                Ok(moving) => moving,
                Err(Fault::Broken(error)) => return Err(error),
                // The read hit a damaged row, which the scan has already reported.
                Err(Fault::Refused(_)) => BTreeSet::new(),
            };
            let found = self.alone(*fs, &all, &moving);
            all.findings.extend(found);
        }
        Ok(all.findings)
    }

    /// Entries that a split is moving to a partition, and that may already exist there.
    fn in_transit(&self, fs: FsId, all: &FsckPage) -> Result<BTreeSet<(InodeId, Bytes)>, Fault> {
        let (tx, mut names) = (self.view(Timestamp::default()), BTreeSet::new());
        for facts in all.splits.iter().filter(|facts| matches!(facts.of, SplitOf::Directory { .. })) {
            let inode = tx.inode(fs, facts.ino)?;
            let Some(split) = inode.as_ref().and_then(|inode| inode.split()) else { continue };
            let window = split::window(&tx, fs, facts.ino, split)?;
            names.extend(window.into_iter().map(|(_, moved)| (facts.ino, moved.name)));
        }
        Ok(names)
    }

    /// Checks the entries that point to this shard's own inodes. Entries in `moving` are not counted in their source
    /// directory.
    fn alone(&self, fs: FsId, all: &FsckPage, moving: &BTreeSet<(InodeId, Bytes)>) -> Vec<Finding> {
        let inodes: BTreeMap<InodeId, &InodeFacts> = all.inodes.iter().map(|facts| (facts.ino, facts)).collect();
        let held: BTreeSet<_> = all.holds.iter().map(|hold| &hold.what).collect();
        let (mut findings, mut links) = (Vec::new(), BTreeMap::<InodeId, u32>::new());
        // A locked entry may point to an inode that is gone: an exchange gave the inode its new name, which was then
        // removed.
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
        // A higher link count is no error, because other shards may hold more entries.
        let fewer = |(ino, found): (InodeId, u32)| {
            let inode = inodes.get(&ino).filter(|inode| inode.kind != FileKind::Directory && inode.nlink < found)?;
            Some(Finding::Links { fs, ino, said: inode.nlink, found })
        };
        findings.extend(links.into_iter().filter_map(fewer));
        findings
    }
}
