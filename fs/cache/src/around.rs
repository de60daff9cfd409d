//! What is read of stripes around the bytes that were asked for, where a file is read here and there.
//!
//! A request for a few bytes costs drives, network and processors nearly as much as one for many. So the second time that little of
//! a *region* is asked for, all of it is read, and kept in memory for whoever asks next. That only pays where much is asked for
//! of what is kept. So it is bought with a *credit*, which what is found here earns, as does, a little, each request that is not: who reads all over a
//! dataset that is much larger than what is kept has next to nothing read beyond what it wants, and small files that were
//! written together, or a table that is looked up again and again, are read in large pieces.
//!
//! Bytes of a stripe never change, so what is here stays right for ever.
//!
//! Protocol of the shell: [`ReadAround::find`] for each read; for what is not here, and not elsewhere on the node, [`ReadAround::widen`], and
//! where that says to read more than was asked for, [`ReadAround::keep`]. What is [read ahead](crate::Strides) is kept here too: [`ReadAround::expect`] before it is read.
//! [`ReadAround::sweep`] now and then, so that memory of nobody's use is given back.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use bytes::Bytes;
use forebay_types::StripeId;

use crate::latest::Latest;

/// Bytes that are read and kept together: a stripe, or this much of a large one.
const REGION_BYTES: u32 = 1 << 20;
/// Regions of which it is remembered that little of them was read.
const MOST_TOUCHED: usize = 4096;
/// What finding bytes here is worth: a request for 4 KiB takes as much processor time, of client and hosts together, as so many bytes of a long
/// one (measured by `tests/bench`: 0.8 ms, and 6.6 s/GiB).
const HIT_EARNS: u64 = 128 << 10;
/// What a request earns that finds nothing here: so much is read in vain at most, in the long run, beside what was asked for.
const MISS_EARNS: u64 = 4 << 10;

/// A part of a stripe.
type Region = (StripeId, u32);

#[derive(Debug)]
struct Kept {
    /// Where in the stripe they begin.
    start: u32,
    pieces: Vec<Bytes>,
    /// The turn of its last use.
    used: u64,
}

impl Kept {
    fn bytes(&self) -> u64 {
        self.pieces.iter().map(Bytes::len).sum::<usize>() as u64
    }
}

/// See the module.
#[derive(Debug)]
pub struct ReadAround {
    most_bytes: u64,
    kept: HashMap<Region, Kept>,
    /// What is kept, by its last use.
    by_use: BTreeMap<u64, Region>,
    bytes: u64,
    turn: u64,
    swept: u64,
    credit: u64,
    /// Regions of which little was read.
    touched: Latest<Region, ()>,
    /// Regions of which something is being read ahead.
    coming: HashSet<Region>,
}

impl ReadAround {
    /// Keeps so many bytes at most; with less than a region nothing.
    #[must_use]
    pub fn new(most_bytes: u64) -> Self {
        Self {
            most_bytes,
            kept: HashMap::new(),
            by_use: BTreeMap::new(),
            bytes: 0,
            turn: 0,
            swept: 0,
            credit: most_bytes,
            touched: Latest::new(MOST_TOUCHED),
            coming: HashSet::new(),
        }
    }

    /// Bytes of a stripe, if they are here: as slices of what is kept, so that the caller can [`join`] them without its lock.
    pub fn find(&mut self, stripe: StripeId, wanted: &Range<u32>) -> Option<Vec<Bytes>> {
        let region = (stripe, wanted.start / REGION_BYTES);
        let kept = self.kept.get_mut(&region)?;
        let from = wanted.start.checked_sub(kept.start)? as usize;
        let found = slices(&kept.pieces, from..from + wanted.len())?;
        self.turn += 1;
        self.by_use.remove(&kept.used);
        self.by_use.insert(self.turn, region);
        kept.used = self.turn;
        self.credit = (self.credit + HIT_EARNS).min(self.most_bytes);
        Some(found)
    }

    /// What to read of the `len` data bytes of a stripe where some are wanted that are not here: those, or all around them.
    pub fn widen(&mut self, stripe: StripeId, len: u32, wanted: Range<u32>) -> Range<u32> {
        let region = (stripe, wanted.start / REGION_BYTES);
        let start = region.1 * REGION_BYTES;
        let all = start..len.min(start.saturating_add(REGION_BYTES));
        self.credit = (self.credit + MISS_EARNS).min(self.most_bytes);
        if wanted.end > all.end || self.kept.get(&region).is_some_and(|kept| kept.bytes() >= all.len() as u64) {
            return wanted;
        }
        let more = u64::from(all.end - all.start) - u64::from(wanted.end - wanted.start);
        // Who wants half of it, as whoever reads from front to end does, is as well off without the rest.
        if more <= u64::from(wanted.end - wanted.start) || !self.touched.note(region, ()) || more > self.credit {
            return wanted;
        }
        self.touched.forget(region);
        self.credit -= more;
        all
    }

    /// Something of a stripe is about to be read ahead, and [kept](Self::keep) or [given up](Self::give_up): whether it is to be. Not where something of the same
    /// region is here or is being read already.
    pub fn expect(&mut self, stripe: StripeId, start: u32) -> bool {
        let region = (stripe, start / REGION_BYTES);
        self.most_bytes >= u64::from(REGION_BYTES) && !self.kept.contains_key(&region) && self.coming.insert(region)
    }

    /// Whether what is wanted may be here soon.
    #[must_use]
    pub fn is_coming(&self, stripe: StripeId, wanted: &Range<u32>) -> bool {
        self.coming.contains(&(stripe, wanted.start / REGION_BYTES))
    }

    /// What was expected could not be read.
    pub fn give_up(&mut self, stripe: StripeId, start: u32) {
        self.coming.remove(&(stripe, start / REGION_BYTES));
    }

    /// Keeps what was read around something or ahead, piece after piece from `start` on; in the place of what was not used for longest, and of less
    /// that is here of the same region.
    pub fn keep(&mut self, stripe: StripeId, start: u32, pieces: Vec<Bytes>) {
        let (region, new) = ((stripe, start / REGION_BYTES), Kept { start, pieces, used: self.turn + 1 });
        self.coming.remove(&region);
        let len = new.bytes();
        if len > self.most_bytes || self.kept.get(&region).is_some_and(|kept| kept.bytes() >= len) {
            return;
        }
        if let Some(less) = self.kept.get(&region) {
            self.by_use.remove(&less.used);
            self.forget(region);
        }
        while self.bytes + len > self.most_bytes {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.forget(oldest);
        }
        self.turn += 1;
        self.bytes += len;
        self.by_use.insert(self.turn, region);
        self.kept.insert(region, new);
    }

    /// Gives back what was of no use since the last time.
    pub fn sweep(&mut self) {
        while let Some((&used, &region)) = self.by_use.first_key_value()
            && used <= self.swept
        {
            self.by_use.remove(&used);
            self.forget(region);
        }
        self.swept = self.turn;
    }

    fn forget(&mut self, region: Region) {
        if let Some(kept) = self.kept.remove(&region) {
            self.bytes -= kept.bytes();
        }
    }

    /// Bytes kept.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// A part of what pieces are one after the other, which is copied only where no piece has all of it; `None` where it ends after them.
#[must_use]
pub fn part(pieces: &[Bytes], range: Range<usize>) -> Option<Bytes> {
    slices(pieces, range).map(join)
}

/// The slices of consecutive pieces that make up `range`; `None` if it ends after them.
#[must_use]
pub fn slices(pieces: &[Bytes], range: Range<usize>) -> Option<Vec<Bytes>> {
    let (mut start, mut found) = (0, Vec::new());
    for piece in pieces {
        let (from, to) = (range.start.max(start), range.end.min(start + piece.len()));
        if from < to {
            found.push(piece.slice(from - start..to - start));
        }
        start += piece.len();
    }
    (range.end <= start).then_some(found)
}

/// The pieces one after the other, copied only if there are several.
#[must_use]
pub fn join(pieces: Vec<Bytes>) -> Bytes {
    match <[Bytes; 1]>::try_from(pieces) {
        Ok([one]) => one,
        Err(pieces) => pieces.concat().into(),
    }
}

#[cfg(test)]
#[path = "around_tests.rs"]
mod tests;
