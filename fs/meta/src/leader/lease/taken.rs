//! The table of the bytes of one shared file that sessions hold.
//!
//! A *run* of records of one length at equal distances is one entry, which grows in place. So the ranks of a parallel
//! program take a few entries each, however much they write. Runs are indexed by their stride and by their *phase*, the
//! offset modulo the stride, so a lookup visits only those that can overlap. All other ranges are plain entries.
//!
//! Invariant: entries of different sessions are disjoint. A session's runs may overlap its other entries.

use std::collections::BTreeMap;

use forebay_types::{ByteRange, SessionId};

/// The most different strides in one file, because a lookup visits each. Records of further ones are plain entries.
const MAX_STRIDES: usize = 8;
/// Larger strides are not indexed, so that sums of phases cannot overflow.
const MAX_STRIDE: u64 = 1 << 60;

/// A run's phase and the offset of its first record.
type RunKey = (u64, u64);

#[derive(Debug)]
struct Run {
    len: u64,
    count: u64,
    session: SessionId,
}

/// The runs of one stride.
#[derive(Default, Debug)]
struct Runs {
    by_phase: BTreeMap<RunKey, Run>,
    /// No record is longer than this.
    longest: u64,
}

/// The keys of one session's entries.
#[derive(Default, Debug)]
pub(super) struct Entries {
    plain: Vec<u64>,
    runs: Vec<(u64, RunKey)>,
    /// The number of records in its runs.
    pub records: usize,
}

impl Entries {
    pub fn len(&self) -> usize {
        self.plain.len() + self.runs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The held bytes of a file.
#[derive(Default, Debug)]
pub(super) struct TakenBytes {
    /// The end and the holder of each plain range, by its start.
    plain: BTreeMap<u64, (u64, SessionId)>,
    by_stride: BTreeMap<u64, Runs>,
}

/// The distance between these ranges, if they are records of one length with equal gaps between them.
pub(super) fn stride_of(ranges: &[ByteRange]) -> Option<u64> {
    let [first, second, ..] = ranges else { return None };
    let stride =
        second.offset.checked_sub(first.offset).filter(|stride| *stride > first.len && *stride < MAX_STRIDE)?;
    let follows =
        |pair: &[ByteRange]| pair[1].len == first.len && pair[0].offset.checked_add(stride) == Some(pair[1].offset);
    (!first.is_empty() && ranges.windows(2).all(follows)).then_some(stride)
}

impl Runs {
    /// The first record of each run that overlaps `range`, with its holder.
    fn overlapping(&self, stride: u64, range: ByteRange) -> impl Iterator<Item = (ByteRange, SessionId)> {
        let (phase, span) = (range.offset % stride, range.len.saturating_add(self.longest).min(stride));
        let first = (phase + stride - self.longest) % stride;
        let unwrapped = self.by_phase.range((first, 0)..(first + span, 0));
        let wrapped = self.by_phase.range(..((first + span).saturating_sub(stride), 0));
        unwrapped.chain(wrapped).filter_map(move |(&(_, start), run)| {
            let index = range.offset.checked_sub(start + run.len).map_or(0, |behind| behind / stride + 1);
            let offset = (index < run.count).then(|| start + index * stride).filter(|offset| *offset < range.end())?;
            Some((ByteRange { offset, len: run.len }, run.session))
        })
    }
}

impl TakenBytes {
    /// The plain ranges that overlap `range`, in order.
    fn plain_in(&self, range: ByteRange) -> impl Iterator<Item = (ByteRange, SessionId)> {
        let first = self.plain.range(..=range.offset).next_back().map_or(range.offset, |(start, _)| *start);
        let near = self.plain.range(first..range.end());
        let near = near.map(|(start, (end, holder))| (ByteRange::between(*start, *end), *holder));
        near.filter(move |(held, _)| held.end() > range.offset)
    }

    /// Each entry that overlaps `range`; of a run, its first record that does.
    fn overlapping(&self, range: ByteRange) -> impl Iterator<Item = (ByteRange, SessionId)> {
        let records = self.by_stride.iter().flat_map(move |(stride, runs)| runs.overlapping(*stride, range));
        self.plain_in(range).chain(records).filter(move |_| !range.is_empty())
    }

    /// The sessions except `session` that hold a part of `range`.
    pub fn others(&self, range: ByteRange, session: SessionId) -> Vec<SessionId> {
        let mut others: Vec<SessionId> = self.overlapping(range).map(|(_, holder)| holder).collect();
        others.retain(|holder| *holder != session);
        others.sort_unstable();
        others.dedup();
        others
    }

    /// Gives a session the part of `range` before the first byte that another one holds, and returns that part.
    /// `stride` is the distance to the next record that the session will want.
    pub fn take(&mut self, range: ByteRange, stride: Option<u64>, by: (SessionId, &mut Entries)) -> ByteRange {
        let (session, entries) = by;
        let foreign = self.overlapping(range).filter(|(_, holder)| *holder != session);
        let free = ByteRange::between(range.offset, foreign.map(|(held, _)| held.offset).min().unwrap_or(range.end()));
        let is_held = self.overlapping(free).any(|(held, _)| held.offset <= free.offset && free.end() <= held.end());
        let stride = stride.filter(|_| free == range);
        if !(free.is_empty() || is_held || stride.is_some_and(|stride| self.add_record(free, stride, session, entries)))
        {
            self.add_plain(free, session, entries);
        }
        free
    }

    /// Appends a record to the session's run, or starts a new one. Returns false if it has to be a plain entry.
    fn add_record(&mut self, record: ByteRange, stride: u64, session: SessionId, entries: &mut Entries) -> bool {
        if self.by_stride.len() >= MAX_STRIDES && !self.by_stride.contains_key(&stride) {
            return false;
        }
        let (runs, key) = (self.by_stride.entry(stride).or_default(), (record.offset % stride, record.offset));
        match runs.by_phase.range_mut((key.0, 0)..=key).next_back() {
            Some((&(_, start), run))
                if (run.session, run.len) == (session, record.len) && (record.offset - start) / stride == run.count =>
            {
                run.count += 1;
            }
            Some((before, _)) if *before == key => return false,
            _ => {
                runs.by_phase.insert(key, Run { len: record.len, count: 1, session });
                runs.longest = runs.longest.max(record.len);
                entries.runs.push((stride, key));
            }
        }
        entries.records += 1;
        true
    }

    /// Fills the gaps between the session's plain ranges in `range`, of which no other session holds a part.
    fn add_plain(&mut self, range: ByteRange, session: SessionId, entries: &mut Entries) {
        let (mut gaps, mut at) = (Vec::new(), range.offset);
        for (held, _) in self.plain_in(range) {
            gaps.push(ByteRange::between(at, held.offset));
            at = held.end();
        }
        gaps.push(ByteRange::between(at, range.end()));
        for gap in gaps.into_iter().filter(|gap| !gap.is_empty()) {
            match self.plain.range_mut(..gap.offset).next_back() {
                Some((_, before)) if *before == (gap.offset, session) => before.0 = gap.end(),
                _ => {
                    self.plain.insert(gap.offset, (gap.end(), session));
                    entries.plain.push(gap.offset);
                }
            }
        }
    }

    /// Removes all entries of a session.
    pub fn remove(&mut self, entries: Entries) {
        for start in entries.plain {
            self.plain.remove(&start);
        }
        for (stride, key) in entries.runs {
            let Some(runs) = self.by_stride.get_mut(&stride) else { continue };
            runs.by_phase.remove(&key);
            if runs.by_phase.is_empty() {
                self.by_stride.remove(&stride);
            }
        }
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.by_stride.is_empty()
    }
}

#[cfg(test)]
#[path = "taken_tests.rs"]
mod tests;
