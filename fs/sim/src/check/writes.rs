//! Checks that write-back preserves coherence: a completed write is visible on every node, even before its shard has
//! it.
//!
//! A write whose lease expired before it was committed may be missed or lost, and its writer is told. If a write was
//! never committed because the file was removed, no reader may have seen the file without it.
//!
//! Under range leases several clients buffer writes at once, so the order of overlapping writes is checked too.

use std::collections::BTreeMap;

use forebay_types::{Attr, InodeId, OpId};

use super::{AttrWrite, Rule, Watch};
use crate::history::{Found, History, Op, Record};

/// Checks every write that was answered.
pub(crate) fn check(watch: &mut Watch, history: &History) {
    let mut seen: BTreeMap<InodeId, Vec<(&Record, &Attr)>> = BTreeMap::new();
    for record in history.records.iter().filter(|record| watch.log.counts(record)) {
        let attr = match &record.end {
            Some((_, Found::Attr(attr))) => &**attr,
            // After a link, clients fetch the attributes separately.
            Some((_, Found::Entry { attr: Some(attr), .. })) if !matches!(record.op, Op::Link { .. }) => attr,
            _ => continue,
        };
        seen.entry(attr.ino).or_default().push((record, attr));
    }
    let mut commits: BTreeMap<(InodeId, OpId), &AttrWrite> = BTreeMap::new();
    for (ino, all) in &watch.attrs {
        // The first entry of an operation wins.
        commits.extend(all.iter().rev().filter_map(|told| Some(((*ino, told.op?), told))));
    }
    let (mut missed, mut places) = (Vec::new(), Places::new());
    for write in &history.records {
        let (Op::Write { ino }, Some((end, Found::Done)), false) = (&write.op, &write.end, write.in_doubt) else {
            continue;
        };
        if write.commit.is_some_and(|commit| watch.log.is_doubtful(commit)) {
            continue;
        }
        let told = write.commit.and_then(|commit| commits.get(&(*ino, commit)));
        let version = told.and_then(|told| told.attr).map_or(u64::MAX, |attr| attr.version);
        if let Some(offset) = write.offset.filter(|_| version != u64::MAX) {
            places.entry((*ino, offset)).or_default().push((*end, version, write));
        }
        let by_others = seen.get(ino).into_iter().flatten().filter(|(record, _)| record.client != write.client);
        let mut late = by_others.filter(|(record, attr)| record.start > *end && attr.version < version);
        if let Some((record, _)) = late.next() {
            missed.push(format!("{record:?} misses {write:?}, which {told:?} returned"));
        }
    }
    missed.into_iter().for_each(|detail| watch.violated(Rule::WritesSeen, detail));
    places.into_values().filter_map(misordered).for_each(|detail| watch.violated(Rule::WritesOrdered, detail));
}

/// A committed write: when it returned, the version that its commit made, and its record.
type Committed<'a> = (u64, u64, &'a Record);
/// The committed writes to each offset of each file, in starting order.
type Places<'a> = BTreeMap<(InodeId, u64), Vec<Committed<'a>>>;

/// Finds a write that returned before another one to the same bytes began, but was committed after it. Looks only at
/// bytes that were written under a range lease.
fn misordered(by_start: Vec<Committed<'_>>) -> Option<String> {
    by_start.iter().find(|(.., write)| write.ranged)?;
    let mut by_end = by_start.clone();
    by_end.sort_by_key(|(end, ..)| *end);
    let (mut ended, mut newest) = (by_end.into_iter().peekable(), None::<Committed<'_>>);
    for (_, version, write) in by_start {
        while let Some(earlier) = ended.next_if(|(end, ..)| *end < write.start) {
            newest = newest.filter(|newest| newest.1 > earlier.1).or(Some(earlier));
        }
        if let Some((.., earlier)) = newest.filter(|newest| newest.1 > version) {
            return Some(format!("{earlier:?} was committed after {write:?}"));
        }
    }
    None
}
