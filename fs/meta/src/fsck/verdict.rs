//! Judges cross-shard suspects, using only evidence about inodes that stayed unchanged during a watch.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{FileKind, FsId, InodeId, ShardId};
use forebay_wire::meta::{Finding, FsckHold, FsckSeen, InodeFacts, NameFacts};

use super::splits::Splits;

/// Each shard's reply to a probe.
type Seen = [(ShardId, FsckSeen)];

/// The state of a batch of inodes before and after all their entries were counted.
pub(super) struct Evidence<'a> {
    /// The probed inodes. The absence of any other inode from the replies means nothing.
    batch: &'a BTreeSet<InodeId>,
    before: BTreeMap<InodeId, InodeFacts>,
    after: BTreeMap<InodeId, InodeFacts>,
    /// Inodes that gained or lost an entry during the watch, or were in a transaction.
    moved: BTreeSet<InodeId>,
    /// Whether every shard kept its watch throughout.
    watched: bool,
    names: BTreeMap<InodeId, Vec<NameFacts>>,
    /// Split directories and partitions, as found by the scan.
    known: &'a Splits,
    /// Split directories and partitions among the probed inodes.
    splits: Splits,
    active: BTreeSet<(ShardId, u64)>,
    held: BTreeSet<FsckHold>,
}

fn inodes(seen: &Seen) -> BTreeMap<InodeId, InodeFacts> {
    seen.iter().flat_map(|(_, seen)| &seen.inodes).map(|facts| (facts.ino, *facts)).collect()
}

impl<'a> Evidence<'a> {
    pub fn new(
        batch: &'a BTreeSet<InodeId>,
        (before, after): (&Seen, &Seen),
        all: Vec<NameFacts>,
        known: &'a Splits,
    ) -> Self {
        let mut names: BTreeMap<InodeId, Vec<NameFacts>> = BTreeMap::new();
        for name in all {
            names.entry(name.ino).or_default().push(name);
        }
        let both = || before.iter().chain(after).map(|(_, seen)| seen);
        let moved = both().flat_map(|seen| seen.moving.iter().chain(seen.named.iter().flatten())).copied().collect();
        let driven = |(shard, seen): &(ShardId, FsckSeen)| seen.txns.iter().map(|n| (*shard, *n)).collect::<Vec<_>>();
        let mut splits = Splits::default();
        splits.extend(after.iter().flat_map(|(_, seen)| seen.splits.iter().cloned()));
        Self {
            batch,
            known,
            splits,
            before: inodes(before),
            after: inodes(after),
            moved,
            watched: both().all(|seen| seen.named.is_some()),
            names,
            active: before.iter().flat_map(driven).collect(),
            held: after.iter().flat_map(|(_, seen)| seen.holds.iter().cloned()).collect(),
        }
    }

    /// Maps a partition to its directory. Prefers the last probe, because the directory may have been split after the
    /// scan.
    fn home(&self, dir: InodeId) -> InodeId {
        self.splits.dir_of(dir).unwrap_or_else(|| self.known.home(dir))
    }

    /// Returns `Some` if the inode stayed unchanged, so that all its entries were counted. The inner value is `None` if
    /// the inode does not exist.
    pub fn if_unchanged(&self, ino: InodeId) -> Option<Option<&InodeFacts>> {
        let (before, after) = (self.before.get(&ino), self.after.get(&ino));
        let still = before == after && !self.moved.contains(&ino);
        (self.watched && self.batch.contains(&ino) && still).then_some(after)
    }

    /// Number of entries that point to an inode.
    pub fn names_of(&self, ino: InodeId) -> u32 {
        self.names.get(&ino).map_or(0, |names| u32::try_from(names.len()).unwrap_or(u32::MAX))
    }

    /// Whether a lock has leaked: its transaction had ended at the first probe, and it was still held at the second.
    pub fn is_lost(&self, hold: &FsckHold) -> bool {
        self.held.contains(hold) && !self.active.contains(&(hold.txn.source, hold.txn.number))
    }

    /// Returns the findings for an inode that stayed unchanged.
    pub fn judge(&self, fs: FsId, ino: InodeId, inode: Option<&InodeFacts>) -> Vec<Finding> {
        let names = self.names.get(&ino).map_or(&[][..], Vec::as_slice);
        let Some(inode) = inode else {
            let dangling = |name: &NameFacts| Finding::DanglingName { fs, dir: name.dir, name: name.name.clone(), ino };
            return names.iter().map(dangling).collect();
        };
        let kind = inode.kind;
        let mut found: Vec<Finding> = Vec::new();
        let (said, count) = (inode.nlink, names.len() as u32);
        let kept = match kind {
            FileKind::Directory if ino == InodeId::ROOT => {
                if said == 0 {
                    found.push(Finding::Links { fs, ino, said, found: 1 });
                }
                if inode.parent != ino {
                    found.push(Finding::WrongParent { fs, ino, said: inode.parent, found: ino });
                }
                None
            }
            FileKind::Directory if self.splits.dir_of(ino).is_some() => None,
            FileKind::Directory => names.iter().find(|name| self.home(name.dir) == inode.parent).or(names.first()),
            _ => {
                match count {
                    0 if said > 0 => found.push(Finding::Unreachable { fs, ino, kind }),
                    _ if said != count => found.push(Finding::Links { fs, ino, said, found: count }),
                    _ => {}
                }
                None
            }
        };
        if kind == FileKind::Directory {
            let extra = |name: &&NameFacts| Some(*name) != kept;
            found.extend(names.iter().filter(extra).map(|name| {
                let (dir, name) = (name.dir, name.name.clone());
                Finding::ExtraName { fs, dir, name, ino }
            }));
            let is_part = self.splits.dir_of(ino).is_some();
            let rest = match kept {
                Some(kept) => at(fs, inode, self.home(kept.dir)),
                None if is_part => None,
                None => alone(fs, inode),
            };
            found.extend(rest);
        }
        let wrong = names.iter().filter(|name| name.kind != kind);
        found.extend(wrong.map(|name| Finding::WrongKind { fs, dir: name.dir, name: name.name.clone(), ino, kind }));
        found
    }

    /// Returns the findings for a split directory and its partitions, if all of them stayed unchanged.
    pub fn split(&self, fs: FsId, group: &[InodeId]) -> Vec<Finding> {
        let if_unchanged = group.iter().all(|ino| self.if_unchanged(*ino).is_some());
        if if_unchanged { self.splits.judge(fs, group) } else { Vec::new() }
    }

    /// Confirms a cycle if all its directories stayed unchanged and still form one.
    pub fn cycle(&self, fs: FsId, cycle: &[InodeId]) -> Option<Finding> {
        let mut next = cycle.iter().cycle().skip(1);
        for ino in cycle {
            let inode = self.if_unchanged(*ino)??;
            // If its entry is elsewhere, only its parent pointer is wrong and there is no real cycle.
            let named_there =
                self.names.get(ino).is_some_and(|names| names.iter().all(|n| self.home(n.dir) == inode.parent));
            let leads_on = next.next() == Some(&inode.parent) && named_there;
            if inode.kind != FileKind::Directory || inode.nlink == 0 || !leads_on {
                return None;
            }
        }
        let ino = *cycle.iter().min()?;
        let parent = self.after.get(&ino)?.parent;
        Some(Finding::Cycle { fs, ino, parent })
    }
}

/// Checks a directory that has no entry.
fn alone(fs: FsId, inode: &InodeFacts) -> Option<Finding> {
    let (ino, kind) = (inode.ino, inode.kind);
    (ino != InodeId::ROOT && inode.nlink > 0).then_some(Finding::Unreachable { fs, ino, kind })
}

/// Checks a directory whose entry is in `dir`.
fn at(fs: FsId, inode: &InodeFacts, dir: InodeId) -> Option<Finding> {
    let ino = inode.ino;
    if inode.nlink == 0 {
        return Some(Finding::Links { fs, ino, said: 0, found: 1 });
    }
    (dir != inode.parent).then_some(Finding::WrongParent { fs, ino, said: inode.parent, found: dir })
}

/// Finds the cycles among (directory, recorded parent) pairs. Each cycle is ordered from child to parent. Sorts
/// `parents`.
pub(super) fn cycles(parents: &mut [(InodeId, InodeId)]) -> Vec<Vec<InodeId>> {
    parents.sort_unstable();
    let find = |ino: InodeId| parents.binary_search_by_key(&ino, |(of, _)| *of).ok();
    // The number of the walk that visited each directory; 0 if none has.
    let mut seen = vec![0_u32; parents.len()];
    let mut cycles = Vec::new();
    for start in 0..parents.len() {
        let walk = start as u32 + 1;
        let (mut at, mut path) = (start, Vec::new());
        while seen[at] == 0 {
            seen[at] = walk;
            path.push(at);
            let (ino, parent) = parents[at];
            match find(parent) {
                Some(above) if parent != ino || ino != InodeId::ROOT => at = above,
                _ => break,
            }
        }
        let of_this_walk = seen[at] == walk && path.last().is_some_and(|last| find(parents[*last].1) == Some(at));
        let is_root = parents[at].0 == InodeId::ROOT;
        if of_this_walk
            && !is_root
            && let Some(from) = path.iter().position(|place| *place == at)
        {
            cycles.push(path[from..].iter().map(|place| parents[*place].0).collect());
        }
    }
    cycles
}
