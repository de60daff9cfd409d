//! Checks that write-back preserves coherence: a completed write is visible on every node, even before its shard has
//! it.
//!
//! A write whose lease expired before it was committed may be missed or lost, and its writer is told. If a write was
//! never committed because the file was removed, no reader may have seen the file without it.

use std::collections::BTreeMap;

use forebay_types::{Attr, InodeId};

use super::{Rule, Watch};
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
    let mut missed = Vec::new();
    for write in &history.records {
        let (Op::Write { ino }, Some((end, Found::Done)), false) = (&write.op, &write.end, write.in_doubt) else {
            continue;
        };
        if write.commit.is_some_and(|commit| watch.log.is_doubtful(commit)) {
            continue;
        }
        let told = watch.attrs.get(ino).into_iter().flatten().find(|told| told.op.is_some() && told.op == write.commit);
        let version = told.and_then(|told| told.attr).map_or(u64::MAX, |attr| attr.version);
        let by_others = seen.get(ino).into_iter().flatten().filter(|(record, _)| record.client != write.client);
        let mut late = by_others.filter(|(record, attr)| record.start > *end && attr.version < version);
        if let Some((record, _)) = late.next() {
            missed.push(format!("{record:?} misses {write:?}, which {told:?} returned"));
        }
    }
    missed.into_iter().for_each(|detail| watch.violated(Rule::WritesSeen, detail));
}
