//! Checks each quota owner's recorded usage against the inodes.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{FsId, Owner, ShardId, Space};
use forebay_wire::meta::Finding;

use crate::quota;
use crate::record::Inode;

type All = BTreeMap<(FsId, Owner), Space>;

/// Recorded and actual usage per owner.
#[derive(Default)]
pub(super) struct Owners {
    said: All,
    found: All,
    /// The filesystems whose whole usage the shard records.
    with_capacity: BTreeSet<FsId>,
}

/// Adds an inode to the usage of its owners.
pub(super) fn count(found: &mut All, fs: FsId, inode: &Inode) {
    for (owner, space) in quota::charges(inode) {
        let sum = found.entry((fs, owner)).or_default();
        *sum = sum.plus(space);
    }
}

impl Owners {
    pub fn inode(&mut self, fs: FsId, inode: &Inode) {
        count(&mut self.found, fs, inode);
    }

    pub fn said(&mut self, fs: FsId, owner: Owner, said: Space) {
        self.said.insert((fs, owner), said);
    }

    pub fn has_capacity(&mut self, fs: FsId) {
        self.with_capacity.insert(fs);
    }

    /// Called after the last row. Reports owners whose recorded usage is wrong.
    pub fn end(&mut self, shard: ShardId, findings: &mut Vec<Finding>) {
        let (said, mut found) = (std::mem::take(&mut self.said), std::mem::take(&mut self.found));
        found.retain(|(fs, owner), _| *owner != Owner::FILESYSTEM || self.with_capacity.contains(fs));
        let all: BTreeSet<(FsId, Owner)> = said.keys().chain(found.keys()).copied().collect();
        for (fs, owner) in all {
            let of = |all: &All| all.get(&(fs, owner)).copied().unwrap_or_default();
            let (said, found) = (of(&said), of(&found));
            if said != found {
                findings.push(Finding::Owner { fs, shard, owner, said, found });
            }
        }
    }
}
