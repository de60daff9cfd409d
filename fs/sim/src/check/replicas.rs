//! Checks each replica alone, replicas against each other, and all shards together once they are quiescent.

use std::collections::{BTreeMap, BTreeSet};

use forebay_cache::merge_attrs;
use forebay_types::{Cred, FileKind, HostId, InodeId, SessionId, ShardId};
use forebay_wire::meta::{Layout, MetaReply, ReadOp};

use super::examine::Inspection;
use super::{Listing, Rule, Watch, listing};
use crate::host::{FS, Host, Replica, nothing_open, rows};

type Hosts = BTreeMap<HostId, Host>;

/// Checks a replica's internal consistency, which must hold at any moment.
pub(crate) fn fsck(watch: &mut Watch, host: HostId, replica: &Replica) {
    match replica.shard.fsck() {
        Ok(findings) if findings.is_empty() => {}
        Ok(findings) => {
            let all: Vec<String> = findings.iter().map(ToString::to_string).collect();
            watch.violated(Rule::FsckClean, format!("{} on {host}: {}", replica.id, all.join("; ")));
        }
        Err(error) => watch.violated(Rule::FsckClean, format!("{} on {host}: {error}", replica.id)),
    }
}

/// Returns why the hosts are not quiescent: work is in flight, a replica lags, or an orphan is left.
pub(crate) fn why_not_quiescent(hosts: &Hosts, shards: u16) -> Option<String> {
    for shard in (0..shards).map(ShardId) {
        let all = || hosts.values().filter_map(|host| Some((host, host.replicas.get(&shard)?)));
        let Some((host, leader)) = leader(hosts, shard) else { return Some(format!("{shard} has no leader")) };
        // A stale leader may not know of a successor that was elected and has already handed over again.
        let furthest = all().map(|(_, replica)| replica.shard.applied().index).max();
        let last = leader.group.raft_status().last.max(furthest.unwrap_or(0));
        if let Some((behind, replica)) = all().find(|(_, replica)| replica.shard.applied().index < last) {
            let applied = replica.shard.applied().index;
            return Some(format!("{shard} on {} is at {applied} of {last}", behind.id));
        }
        let under_way = leader.shard.outbox(usize::MAX).expect("store failed");
        if let Some(round) = under_way.first() {
            return Some(format!("{shard} on {} waits for {round:?}", host.id));
        }
        if !leader.book.is_empty() {
            return Some(format!("{shard} on {} has locks of sessions that have ended", host.id));
        }
        let orphans = leader.shard.orphans(None, usize::MAX).expect("store failed");
        if !orphans.is_empty() {
            return Some(format!("{shard} on {} has orphans: {orphans:?}", host.id));
        }
    }
    None
}

/// Returns a shard's leader with the highest term, since a former one may not know yet that it was replaced.
fn leader(hosts: &Hosts, shard: ShardId) -> Option<(&Host, &Replica)> {
    let replicas = hosts.values().filter_map(|host| Some((host, host.replicas.get(&shard)?)));
    replicas.filter(|(_, replica)| replica.leads()).max_by_key(|(_, replica)| replica.group.raft_status().term)
}

/// Describes an inode that is kept without a name although no program has it open.
pub(crate) fn kept(hosts: &Hosts, shards: u16, is_open: impl Fn(InodeId) -> bool) -> Option<String> {
    let leaders = (0..shards).filter_map(|shard| leader(hosts, ShardId(shard)));
    let orphans = leaders.flat_map(|(_, leader)| leader.shard.orphans(None, usize::MAX).expect("store failed"));
    orphans
        .map(|(_, ino)| ino)
        .find(|ino| !is_open(*ino))
        .map(|ino| format!("{ino} is kept although no session has it open"))
}

/// Runs all checks of the quiescent state.
pub(crate) fn at_rest(watch: &mut Watch, hosts: &mut Hosts, shards: u16) {
    for shard in (0..shards).map(ShardId) {
        let mut first = None;
        for (host, replica) in hosts.values().filter_map(|host| Some((host, host.replicas.get(&shard)?))) {
            fsck(watch, host.id, replica);
            watch.compare_snapshots(&replica.shard);
            let state = rows(replica);
            match &first {
                None => first = Some((host.id, state)),
                Some((other, same)) if *same != state => {
                    let differs = same.iter().zip(&state).find(|(a, b)| a != b);
                    let detail = format!("{shard} on {other} and {} differ: {differs:?}", host.id);
                    watch.violated(Rule::ReplicasAgree, detail);
                }
                Some(_) => {}
            }
        }
    }
    tree(watch, hosts);
    examine(watch, hosts, shards);
}

/// `forebay fsck` of all shards together finds nothing.
fn examine(watch: &mut Watch, hosts: &mut Hosts, shards: u16) {
    let mut inspection = Inspection::new(FS, shards, 0);
    while inspection.goes_on(|shard, question, pages| {
        let replicas = hosts.values_mut().filter_map(|host| Some((host.id, host.replicas.get_mut(&shard)?)));
        let (leader, replica) = replicas.max_by_key(|(_, replica)| replica.leads())?;
        Some(pages.answer(leader, &mut replica.shard, FS, question))
    }) {}
    let summary = inspection.ended();
    if !summary.findings.is_empty() || summary.unsettled > 0 || !summary.complete {
        watch.violated(Rule::FsckClean, format!("all shards together: {summary:?}"));
    }
}

/// Returns a directory's partitions, starting with the directory itself.
fn parts(hosts: &Hosts, dir: InodeId) -> Option<Layout> {
    let op = ReadOp::Layout { dir };
    match leader(hosts, dir.shard())?.1.shard.read(FS, SessionId(0), &Cred::ROOT, &op, &mut nothing_open()) {
        MetaReply::Layout(layout) => Some(*layout),
        _ => None,
    }
}

/// Returns a directory's entries from all partitions, checking that each is in only one and that the totals are right.
fn whole(watch: &mut Watch, hosts: &Hosts, (dir, all): (InodeId, &[InodeId])) -> Listing {
    let (mut names, mut attrs) = (Listing::new(), Vec::new());
    for part in all {
        let Some((_, replica)) = leader(hosts, part.shard()) else { continue };
        attrs.extend(replica.shard.attr(FS, *part).expect("store failed"));
        for (name, target) in listing(&replica.shard, *part) {
            if names.insert(name.clone(), target).is_some() {
                watch.violated(Rule::TreeWhole, format!("{name:?} of {dir} is in two places"));
            }
        }
    }
    let Some((first, others)) = attrs.split_first() else { return names };
    let said = merge_attrs(*first, others.iter().copied());
    let (size, directories) = (names.len() as u64, names.values().filter(|(_, kind)| *kind == FileKind::Directory));
    let nlink = 2 + directories.count() as u32;
    if (said.size, said.nlink) != (size, nlink) {
        watch.violated(Rule::TreeWhole, format!("{dir} has {size} entries and {nlink} links but records {said:?}"));
    }
    names
}

/// Everything is reachable from the root: each directory once, each file as often as it has links.
fn tree(watch: &mut Watch, hosts: &Hosts) {
    let mut names: BTreeMap<InodeId, u32> = BTreeMap::new();
    let (mut todo, mut seen, mut all_parts) = (vec![InodeId::ROOT], BTreeSet::new(), BTreeSet::new());
    while let Some(dir) = todo.pop() {
        if !seen.insert(dir) {
            watch.violated(Rule::TreeWhole, format!("{dir} is in two places"));
            continue;
        }
        let layout = parts(hosts, dir);
        if let Some(until) = layout.as_ref().and_then(|layout| layout.until.as_ref()) {
            watch.violated(Rule::TreeWhole, format!("{dir} is split up to {until:?}, and the split has stalled"));
        }
        let parts = layout.map_or_else(|| vec![dir], |layout| layout.parts);
        all_parts.extend(parts[1..].iter().copied());
        for (ino, kind) in whole(watch, hosts, (dir, &parts)).into_values() {
            *names.entry(ino).or_default() += 1;
            if kind == FileKind::Directory {
                todo.push(ino);
            }
        }
    }
    for (ino, count) in &names {
        let attr =
            leader(hosts, ino.shard()).and_then(|(_, replica)| replica.shard.attr(FS, *ino).expect("store failed"));
        match attr {
            None => watch.violated(Rule::TreeWhole, format!("an entry points to {ino}, which does not exist")),
            Some(attr) if attr.kind != FileKind::Directory && attr.nlink != *count => {
                let detail = format!("{ino} has {count} entries but link count {}", attr.nlink);
                watch.violated(Rule::TreeWhole, detail);
            }
            Some(_) => {}
        }
    }
    let lost: Vec<InodeId> = watch
        .attrs
        .iter()
        .filter(|(ino, writes)| {
            let there = writes.last().is_some_and(|write| write.attr.is_some());
            there && **ino != InodeId::ROOT && !names.contains_key(ino) && !all_parts.contains(ino)
        })
        .map(|(ino, _)| *ino)
        .collect();
    if !lost.is_empty() {
        watch.violated(Rule::TreeWhole, format!("unreachable inodes: {lost:?}"));
    }
}
