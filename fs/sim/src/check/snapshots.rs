//! Checks snapshots. Each is a whole tree, holds everything that completed before it began, and always reads as the live
//! filesystem did at each shard's cut.

use std::collections::{BTreeMap, BTreeSet};

use forebay_cache::merge_attrs;
use forebay_meta::{Applied, Entry, Input, Shard};
use forebay_types::{Attr, ByteRange, Cred, FileKind, FsId, InodeId, OpId, SessionId, ShardId};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp, SnapshotOp};

use super::{Rule, Watch};
use crate::disk::Store;
use crate::history::{Found, History, Op};
use crate::host::{FS, nothing_open};

/// What a shard replies about an inode.
#[derive(PartialEq, Debug)]
struct Stored {
    attr: Attr,
    /// A directory's entries, or a file's extents.
    content: MetaReply,
    /// A split directory's partitions.
    layout: MetaReply,
}

type Image = BTreeMap<InodeId, Stored>;

/// A shard's live inodes at its cut.
struct Cut {
    at: u64,
    image: Image,
}

/// The snapshots of a run.
#[derive(Default)]
pub(crate) struct Snapshots {
    cuts: BTreeMap<(FsId, ShardId), Cut>,
    dropped: BTreeSet<(FsId, ShardId)>,
    /// The finished snapshots, and when each was requested.
    pub taken: BTreeMap<FsId, u64>,
}

impl Watch {
    /// Records a snapshot's step when the first replica has applied it.
    pub(super) fn note_snapshot_step(&mut self, shard: &Shard<Store>, entry: &Entry, applied: &Applied) {
        let Input::Mutate(mutation) = &entry.input else { return };
        match (&mutation.op, &applied.reply) {
            (MutateOp::Snapshot(SnapshotOp::Cut { id, .. }), Some(MetaReply::Done)) => {
                let cut = Cut { at: self.now, image: self.image(shard, FS) };
                self.snapshots.cuts.entry((*id, shard.id())).or_insert(cut);
            }
            (MutateOp::Snapshot(SnapshotOp::Drop { id }), _) => {
                self.snapshots.dropped.insert((*id, shard.id()));
            }
            _ => return,
        }
        self.compare_snapshots(shard);
    }

    /// Reads every inode that has ever existed on a shard.
    fn image(&self, shard: &Shard<Store>, fs: FsId) -> Image {
        let read = |op: ReadOp| shard.read(fs, SessionId(0), &Cred::ROOT, &op, &mut nothing_open());
        let stored = |ino: InodeId| {
            let MetaReply::Attr(attr) = read(ReadOp::GetAttr { ino }) else { return None };
            if attr.kind != FileKind::Directory {
                let content = read(ReadOp::Extents { ino, range: ByteRange::new(0, attr.size), must: false });
                return Some((ino, Stored { attr, content, layout: MetaReply::Done }));
            }
            let (after, below, limit, with_attrs, held) = (2, u64::MAX, u32::MAX, false, true);
            let content = read(ReadOp::ReadPart { part: ino, after, below, limit, with_attrs, held });
            Some((ino, Stored { attr, content, layout: read(ReadOp::Layout { dir: ino }) }))
        };
        let all = self.attrs.keys().copied().chain([InodeId::ROOT]);
        all.filter(|ino| ino.shard() == shard.id()).filter_map(stored).collect()
    }

    /// Checks that an up-to-date replica serves each of its snapshots as it was cut.
    pub fn compare_snapshots(&mut self, shard: &Shard<Store>) {
        let mut found = Vec::new();
        for (key @ (id, of), cut) in &self.snapshots.cuts {
            if *of != shard.id() || self.snapshots.dropped.contains(key) {
                continue;
            }
            let now = self.image(shard, *id);
            if let Some(ino) = cut.image.keys().chain(now.keys()).find(|ino| cut.image.get(*ino) != now.get(*ino)) {
                found.push(format!("{ino} of snapshot {id} was {:?} and is {:?}", cut.image.get(ino), now.get(ino)));
            }
        }
        found.into_iter().for_each(|detail| self.violated(Rule::SnapshotRight, detail));
    }
}

/// Checks every finished snapshot, including those that were deleted later.
pub(crate) fn check(watch: &mut Watch, history: &History, shards: u16) {
    let mut found = Vec::new();
    for (id, began) in &watch.snapshots.taken {
        let cuts: Option<Vec<&Cut>> = (0..shards).map(|n| watch.snapshots.cuts.get(&(*id, ShardId(n)))).collect();
        let fault = match cuts {
            Some(cuts) => torn(watch, &cuts).or_else(|| missing(watch, history, &cuts, *began)),
            None => Some("a shard has not cut".into()),
        };
        found.extend(fault.map(|fault| format!("snapshot {id}, requested at {began}: {fault}")));
    }
    found.into_iter().for_each(|detail| watch.violated(Rule::SnapshotRight, detail));
}

fn find<'a>(cuts: &[&'a Cut], ino: InodeId) -> Option<&'a Stored> {
    cuts[usize::from(ino.shard().0)].image.get(&ino)
}

/// Returns a directory's entries from all its partitions, or what is wrong with them.
fn children(cuts: &[&Cut], dir: InodeId) -> Result<Vec<(InodeId, FileKind)>, String> {
    let first = find(cuts, dir).ok_or_else(|| format!("directory {dir} is missing"))?;
    let parts = match &first.layout {
        MetaReply::Layout(layout) if layout.until.is_some() => return Err(format!("{dir} is half split")),
        MetaReply::Layout(layout) => layout.parts.clone(),
        _ => vec![dir],
    };
    let (mut names, mut attrs) = (BTreeMap::new(), Vec::new());
    for part in parts {
        let Some(Stored { attr, content: MetaReply::Entries { entries, .. }, .. }) = find(cuts, part) else {
            return Err(format!("{part} of {dir} cannot be listed: {:?}", find(cuts, part)));
        };
        attrs.push(*attr);
        for entry in entries {
            if names.insert(&entry.name, (entry.ino, entry.kind)).is_some() {
                return Err(format!("{:?} of {dir} is in two partitions", entry.name));
            }
        }
    }
    let said = merge_attrs(first.attr, attrs.into_iter().skip(1));
    let nlink = 2 + names.values().filter(|(_, kind)| *kind == FileKind::Directory).count() as u32;
    if (said.size, said.nlink) != (names.len() as u64, nlink) {
        return Err(format!("{dir} has {} entries and {nlink} links but records {said:?}", names.len()));
    }
    Ok(names.into_values().collect())
}

/// Describes how the shards' cuts fail to form one tree, if they do.
fn torn(watch: &Watch, cuts: &[&Cut]) -> Option<String> {
    let (mut links, mut todo) = (BTreeMap::from([(InodeId::ROOT, 1_u32)]), vec![InodeId::ROOT]);
    while let Some(dir) = todo.pop() {
        let entries = match children(cuts, dir) {
            Ok(entries) => entries,
            Err(fault) => return Some(fault),
        };
        for (ino, kind) in entries {
            let count = links.entry(ino).or_default();
            *count += 1;
            match kind {
                _ if find(cuts, ino).is_none() => return Some(format!("{dir} names {ino}, which is missing")),
                FileKind::Directory if *count > 1 => return Some(format!("{ino} is in two places")),
                FileKind::Directory => todo.push(ino),
                _ => {}
            }
        }
    }
    let all = cuts.iter().flat_map(|cut| cut.image.values()).map(|stored| &stored.attr);
    all.filter(|attr| watch.home(attr.ino) == attr.ino).find_map(|attr| {
        let count = links.get(&attr.ino).copied().unwrap_or(0);
        let wanted = if attr.kind == FileKind::Directory { attr.nlink.min(1) } else { attr.nlink };
        (count != wanted).then(|| format!("{count} entries name {attr:?}"))
    })
}

/// Describes a buffered write or logged operation that completed before `began` but is not in the cuts. Those of a
/// client that lost its leases do not count.
fn missing(watch: &Watch, history: &History, cuts: &[&Cut], began: u64) -> Option<String> {
    let version_after = |ino: InodeId, commit: OpId| {
        let first = watch.attrs.get(&ino)?.iter().find(|write| write.op == Some(commit))?;
        first.attr.map(|attr| attr.version)
    };
    history.records.iter().find_map(|record| {
        let (_, found) = record.end.as_ref().filter(|(end, _)| *end < began)?;
        if let Some(seen @ (_, shard, _)) = record.mirror.filter(|_| record.logged)
            && let Some(at) = watch.log.replayed_at(seen)
            && at > cuts[usize::from(shard.0)].at
        {
            return Some(format!("it misses {record:?}, which was replayed at {at}"));
        }
        let (Op::Write { ino }, Found::Done, false) = (&record.op, found, record.in_doubt) else { return None };
        if record.commit.is_some_and(|commit| watch.log.is_doubtful(commit)) {
            return None;
        }
        let attr = find(cuts, *ino).map(|stored| stored.attr).filter(|attr| attr.nlink > 0)?;
        let version = record.commit.and_then(|commit| version_after(*ino, commit)).unwrap_or(u64::MAX);
        (attr.version < version).then(|| format!("{attr:?} misses {record:?}"))
    })
}
