//! Checks across shards that split directories and their partitions refer to each other and have the same attributes.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{FsId, InodeId};
use forebay_wire::meta::{Finding, PartFacts, SplitFacts, SplitOf};

/// The reported facts of split directories and partitions.
#[derive(Clone, Default, Debug)]
pub(super) struct Splits(BTreeMap<InodeId, SplitFacts>);

impl Extend<SplitFacts> for Splits {
    fn extend<T: IntoIterator<Item = SplitFacts>>(&mut self, all: T) {
        self.0.extend(all.into_iter().map(|facts| (facts.ino, facts)));
    }
}

impl Splits {
    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn get(&self, ino: InodeId) -> Option<&SplitFacts> {
        self.0.get(&ino)
    }

    /// If the inode is a partition, its recorded directory.
    pub fn dir_of(&self, part: InodeId) -> Option<InodeId> {
        match self.get(part)?.of {
            SplitOf::Part { dir, .. } => Some(dir),
            SplitOf::Directory { .. } => None,
        }
    }

    /// Maps a partition to its directory, and any other directory to itself.
    pub fn home(&self, dir: InodeId) -> InodeId {
        self.dir_of(dir).unwrap_or(dir)
    }

    /// Returns one group per mismatch. All inodes of a group must stay unchanged for it to be judged.
    pub fn suspects(&self, fs: FsId) -> Vec<Vec<InodeId>> {
        let mut groups = Vec::new();
        for (ino, facts) in &self.0 {
            match &facts.of {
                SplitOf::Directory { parts } => {
                    if parts.iter().any(|part| self.judge_part(fs, *ino, *part).is_some()) {
                        groups.push(parts.clone());
                    }
                }
                SplitOf::Part { dir, .. } if self.lone(fs, *ino).is_some() => groups.push(vec![*ino, *dir]),
                SplitOf::Part { .. } => {}
            }
        }
        groups
    }

    /// Checks a partition against its directory's record.
    pub fn judge_part(&self, fs: FsId, dir: InodeId, part: InodeId) -> Option<Finding> {
        let whole = self.get(dir)?;
        let SplitOf::Directory { parts } = &whole.of else { return None };
        let place = parts.iter().position(|other| *other == part).filter(|place| *place > 0)?;
        let (index, of) = (place as u16, parts.len() as u16);
        let same = |facts: &PartFacts| PartFacts { version: whole.facts.version, ..facts.clone() } == whole.facts;
        match self.get(part) {
            Some(found) if found.of == (SplitOf::Part { dir, index, of }) => {
                (!same(&found.facts)).then_some(Finding::PartDiffers { fs, dir, part })
            }
            _ => Some(Finding::MissingPart { fs, dir, part }),
        }
    }

    /// Returns a finding if the partition's directory does not list it.
    pub fn lone(&self, fs: FsId, part: InodeId) -> Option<Finding> {
        let SplitOf::Part { dir, .. } = self.get(part)?.of else { return None };
        let known = match self.get(dir).map(|facts| &facts.of) {
            Some(SplitOf::Directory { parts }) => parts.contains(&part),
            _ => false,
        };
        (!known).then_some(Finding::LonePart { fs, ino: part, dir })
    }

    /// Checks a group of inodes that stayed unchanged. Ignores inodes outside the group, such as partitions that were
    /// added since.
    pub fn judge(&self, fs: FsId, group: &[InodeId]) -> Vec<Finding> {
        let mut found = BTreeSet::new();
        for ino in group {
            match self.get(*ino).map(|facts| &facts.of) {
                Some(SplitOf::Directory { parts }) => {
                    let looked_at = parts.iter().filter(|part| group.contains(part));
                    found.extend(looked_at.filter_map(|part| self.judge_part(fs, *ino, *part)));
                }
                Some(SplitOf::Part { .. }) => found.extend(self.lone(fs, *ino)),
                None => {}
            }
        }
        found.into_iter().collect()
    }
}
