//! Checks extents, and the totals derived from them in inodes, stripes and the filesystem's usage.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::Key;
use forebay_types::{FsId, InodeId, Location, SessionId, ShardId, Space as Counts, StripeId, Timestamp};
use forebay_wire::meta::{Finding, Loan, Part, Quantity};

use super::examine::Row;
use crate::data::extents;
use crate::data::ragged;
use crate::key::{self, Keys, StatePrefix};
use crate::quota;
use crate::record::{ExtentRecord, Inode, StripeRecord, StripeState};
use crate::shard::has_extents;

/// Totals over the extents of an inode that the scan has not reached yet.
#[derive(Default)]
struct Bytes {
    allocated: u64,
    cold: u64,
    extents: u64,
    saved: u64,
    inline: bool,
    /// The start of the last extent, and the highest end of any extent.
    last: u64,
    end: u64,
}

/// The space accounting state of a running scan.
pub(super) struct Space {
    me: ShardId,
    part: Part,
    bytes: BTreeMap<(FsId, InodeId), Bytes>,
    /// Files whose inode says that they are on the fragmented list.
    ragged: BTreeSet<(FsId, InodeId)>,
    live: BTreeMap<StripeId, u64>,
    garbage: BTreeSet<Key>,
    /// Stripes on the degraded list.
    lacking: BTreeSet<StripeId>,
    /// Stripes whose session has not committed them.
    allocated: BTreeSet<(SessionId, StripeId)>,
    /// Each stripe's recorded number of cross-shard references, minus the reference rows found.
    loans: BTreeMap<StripeId, i64>,
    said: BTreeMap<FsId, Counts>,
    found: BTreeMap<FsId, Counts>,
    max_stripe: u64,
}

/// Whether an extent record is valid in itself, regardless of its offset.
pub(super) fn is_sound(record: &ExtentRecord) -> bool {
    record.location != Location::Hole && extents::fits(&record.location, record.len)
}

impl Space {
    pub fn new(me: ShardId, part: Part) -> Self {
        Self {
            me,
            part,
            bytes: BTreeMap::new(),
            ragged: BTreeSet::new(),
            live: BTreeMap::new(),
            garbage: BTreeSet::new(),
            lacking: BTreeSet::new(),
            allocated: BTreeSet::new(),
            loans: BTreeMap::new(),
            said: BTreeMap::new(),
            found: BTreeMap::new(),
            max_stripe: 0,
        }
    }

    fn has(&self, stripe: StripeId) -> bool {
        self.part.has(stripe.0 as u64 ^ (stripe.0 >> 64) as u64)
    }

    pub fn extent(&mut self, row: &Row<'_>, record: &ExtentRecord, here: bool, findings: &mut Vec<Finding>) {
        if let Some(at) = record.location.stripe()
            && self.has(at.stripe)
        {
            let live = self.live.entry(at.stripe).or_default();
            *live = live.saturating_add(record.len);
        }
        if !here || !self.part.has(row.ino.0) {
            return;
        }
        let (fs, ino, offset) = (row.fs, row.ino, key::number(row.key, 13));
        let bytes = self.bytes.entry((fs, ino)).or_default();
        let end = offset.saturating_add(record.len);
        if record.len == 0 || offset < bytes.end || end == u64::MAX || !is_sound(record) {
            findings.push(Finding::BadExtent { fs, ino, offset });
        }
        (bytes.last, bytes.end) = (offset, bytes.end.max(end));
        bytes.allocated = bytes.allocated.saturating_add(record.len);
        bytes.extents += 1;
        bytes.inline = extents::is_inline(bytes.extents, offset, &record.location);
        bytes.saved = bytes.saved.saturating_add(record.location.saved_bytes(record.len));
        if let Location::Object(_) = record.location {
            bytes.cold = bytes.cold.saturating_add(record.len);
        }
    }

    pub fn pin(&mut self, row: &Row<'_>) {
        let stripe = key::stripe_of_pin(row.key);
        if self.has(stripe) {
            *self.live.entry(stripe).or_default() += 1;
        }
    }

    pub fn usage_said(&mut self, fs: FsId, said: Counts) {
        self.said.insert(fs, said);
    }

    pub fn count_inode(&mut self, fs: FsId, inode: &Inode) {
        let found = self.found.entry(fs).or_default();
        *found = found.plus(quota::usage_of(inode));
    }

    pub fn inode(&mut self, row: &Row<'_>, inode: &Inode, findings: &mut Vec<Finding>) {
        let (fs, ino, attr) = (row.fs, row.ino, &inode.attr);
        let found = self.bytes.remove(&(fs, ino)).unwrap_or_default();
        let limit = if has_extents(attr.kind) { attr.size } else { 0 };
        if found.end > limit {
            findings.push(Finding::BadExtent { fs, ino, offset: found.last });
        }
        for (what, said, found) in [
            (Quantity::Allocated, attr.allocated_bytes, found.allocated.saturating_add(inode.reservation.unused_bytes)),
            (Quantity::Cold, attr.cold_bytes, found.cold),
            (Quantity::Number, attr.ino.0, ino.0),
            (Quantity::Extents, inode.extents, found.extents),
            (Quantity::Saved, inode.attr.saved_bytes, found.saved),
            // The flag is only a hint, so it may be unset for a file whose only extent is inline.
            (Quantity::Inline, inode.inline.into(), (inode.inline && found.inline).into()),
            (Quantity::Ragged, inode.ragged.into(), ragged::is_fragmented(inode).into()),
        ] {
            if said != found {
                findings.push(Finding::Count { fs, ino, what, said, found });
            }
        }
        if inode.ragged {
            self.ragged.insert((fs, ino));
        }
    }

    /// Checks a row of the fragmented list. All inodes have been read by now.
    pub fn ragged(&mut self, row: &Row<'_>, findings: &mut Vec<Finding>) {
        let (fs, ino) = (row.fs, row.ino);
        if self.part.has(ino.0) && !self.ragged.remove(&(fs, ino)) {
            findings.push(Finding::Count { fs, ino, what: Quantity::Ragged, said: 1, found: 0 });
        }
    }

    /// Called after the fragmented list. Reports files that are missing from it.
    pub fn end_of_fragmented(&mut self, findings: &mut Vec<Finding>) {
        let unlisted = std::mem::take(&mut self.ragged).into_iter();
        let what = Quantity::Ragged;
        findings.extend(unlisted.map(|(fs, ino)| Finding::Count { fs, ino, what, said: 0, found: 1 }));
    }

    /// Called after the last inode. Reports extents without an inode, and wrong filesystem usage.
    pub fn end_of_inodes(&mut self, with_usage: bool, findings: &mut Vec<Finding>) {
        for ((fs, ino), bytes) in std::mem::take(&mut self.bytes) {
            findings.push(Finding::BadExtent { fs, ino, offset: bytes.last });
        }
        if !with_usage {
            return;
        }
        let (mut said, mut found) = (std::mem::take(&mut self.said), std::mem::take(&mut self.found));
        let all: BTreeSet<FsId> = said.keys().chain(found.keys()).copied().collect();
        for fs in all {
            let (said, found) = (said.remove(&fs).unwrap_or_default(), found.remove(&fs).unwrap_or_default());
            if said != found {
                findings.push(Finding::Usage { fs, shard: self.me, said, found });
            }
        }
    }

    pub fn garbage(&mut self, row: &Row<'_>) {
        if self.has(key::stripe_of(row.key)) {
            self.garbage.insert(row.key.into());
        }
    }

    pub fn lacking(&mut self, row: &Row<'_>) {
        let stripe = key::stripe_of(row.key);
        if self.has(stripe) {
            self.lacking.insert(stripe);
        }
    }

    pub fn stripe(&mut self, row: &Row<'_>, record: &StripeRecord, findings: &mut Vec<Finding>) {
        let stripe = key::stripe_of(row.key);
        let is_own = stripe.shard() == self.me;
        if is_own {
            self.max_stripe = self.max_stripe.max(stripe.sequence());
        }
        if !self.has(stripe) {
            return;
        }
        let found = self.live.remove(&stripe).unwrap_or(0);
        if record.live_bytes != found {
            findings.push(Finding::StripeLive { shard: self.me, stripe, said: record.live_bytes, found });
        }
        if record.loans > 0 {
            self.loans.insert(stripe, record.loans.into());
        }
        let lacks = record.state == StripeState::Live && record.missing != 0;
        let listed_right = self.lacking.remove(&stripe) == lacks;
        let fits = listed_right
            & match record.state {
                StripeState::Live if !is_own => found > 0 && record.loans > 0 && !lacks,
                StripeState::Live => found > 0 || record.loans > 0,
                _ if !is_own || record.loans > 0 => false,
                StripeState::Allocated => {
                    self.allocated.insert((record.session, stripe));
                    found == 0
                }
                StripeState::Garbage(at) => found == 0 && self.garbage.remove(&garbage_key(at, stripe)),
            };
        if !fits {
            findings.push(Finding::StripeState { shard: self.me, stripe });
        }
    }

    /// Called after the last stripe. Reports extents and list rows that no stripe record accounts for.
    pub fn end_of_stripes(&mut self, findings: &mut Vec<Finding>) {
        let shard = self.me;
        let unknown = std::mem::take(&mut self.live).into_iter();
        findings.extend(unknown.map(|(stripe, found)| Finding::StripeLive { shard, stripe, said: 0, found }));
        let left = std::mem::take(&mut self.garbage).into_iter();
        findings.extend(left.map(|key| Finding::StripeState { shard, stripe: key::stripe_of(&key) }));
        let unknown = std::mem::take(&mut self.lacking).into_iter();
        findings.extend(unknown.map(|stripe| Finding::StripeState { shard, stripe }));
    }

    pub fn uncommitted(&mut self, row: &Row<'_>, findings: &mut Vec<Finding>) {
        let stripe = key::stripe_of(row.key);
        let session = SessionId(key::number(row.key, 1));
        if self.has(stripe) && !self.allocated.remove(&(session, stripe)) {
            findings.push(Finding::StripeState { shard: self.me, stripe });
        }
    }

    /// Counts a cross-shard stripe reference. Returns whether its stripe is in the current slice.
    pub fn loan(&mut self, loan: &Loan) -> bool {
        let has = self.has(loan.stripe);
        if has {
            *self.loans.entry(loan.stripe).or_default() -= 1;
        }
        has
    }

    /// Called after the last row. Reports wrong reference counts and unlisted uncommitted stripes.
    pub fn end(&mut self, findings: &mut Vec<Finding>) {
        let shard = self.me;
        let miscounted = std::mem::take(&mut self.loans).into_iter().filter(|(_, left)| *left != 0);
        findings.extend(miscounted.map(|(stripe, _)| Finding::StripeState { shard, stripe }));
        let unlisted = std::mem::take(&mut self.allocated).into_iter();
        findings.extend(unlisted.map(|(_, stripe)| Finding::StripeState { shard, stripe }));
    }

    pub fn max_stripe(&self) -> u64 {
        self.max_stripe
    }
}

/// The key of a stripe's row in the garbage list, starting at the table letter.
fn garbage_key(at: Timestamp, stripe: StripeId) -> Key {
    Keys(StatePrefix::FIRST, ShardId(0)).garbage(at, stripe)[3..].into()
}
