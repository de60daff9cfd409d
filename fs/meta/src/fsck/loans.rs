//! Checks that both shards of a [cross-shard stripe reference](crate::data::loans) have a record of it.
//!
//! A reference that the scan found in only one shard may just have been acquired or returned, so both shards are
//! queried twice more. Each reference is acquired once and returned once. If one shard has neither a record nor a
//! transaction for it, and the other still has it afterwards, a record was lost.

use std::collections::BTreeSet;

use forebay_env::Kv;
use forebay_types::{ShardId, Timestamp};
use forebay_wire::meta::{Finding, FsckRead, Loan, LoansSeen, PeerAction};

use super::look::readable;
use crate::error::ShardError;
use crate::key::{Keys, StatePrefix};
use crate::record::decode;
use crate::shard::Shard;

/// Decodes a reference row. Returns `None` if it is undecodable or misplaced. `key` starts at the table letter.
pub(super) fn sound(me: ShardId, key: &[u8], value: &[u8]) -> Option<Loan> {
    let loan: Loan = decode("loan", value).ok()?;
    let [lender, borrower] = loan.shards();
    ((lender == me) != (borrower == me) && Keys(StatePrefix::FIRST, me).loan(&loan)[3..] == *key).then_some(loan)
}

impl<K: Kv> Shard<K> {
    /// Serves [`FsckRead::Loans`].
    pub fn probe_loans(&self, loans: &[Loan]) -> Result<LoansSeen, ShardError> {
        let (tx, mut seen) = (self.view(Timestamp::default()), LoansSeen::default());
        let asked: BTreeSet<&Loan> = loans.iter().take(FsckRead::INODES_MAX).collect();
        for loan in &asked {
            seen.recorded.extend(readable::<Loan>(&tx, &tx.keys.loan(loan))?);
        }
        let records = self.transactions()?.into_iter().filter_map(|(_, record)| record);
        for (_, action) in records.flat_map(|record| record.round.asks) {
            if let PeerAction::Lend { loans } | PeerAction::LendWhole { loans, .. } | PeerAction::Return { loans } =
                action
            {
                seen.under_way.extend(loans.into_iter().filter(|loan| asked.contains(loan)));
            }
        }
        Ok(seen)
    }
}

/// The cross-shard stripe references that an fsck run is checking.
#[derive(Default)]
pub(super) struct Loans {
    /// References in the current slice that only one shard has reported.
    single: BTreeSet<Loan>,
    suspects: Vec<Loan>,
    /// The suspects being rechecked.
    batch: Vec<Loan>,
    /// Each reference with a shard that did not know it in the first query.
    unknown: BTreeSet<(Loan, ShardId)>,
}

impl Loans {
    /// Starts or restarts the scan of a slice.
    pub fn begin_part(&mut self) {
        self.single.clear();
    }

    /// Adds the references that one shard reported.
    pub fn extend(&mut self, loans: Vec<Loan>) {
        for loan in loans {
            if !self.single.remove(&loan) {
                self.single.insert(loan);
            }
        }
    }

    /// Ends a slice after all shards have reported. Unmatched references become suspects.
    pub fn end_part(&mut self) {
        self.suspects.extend(std::mem::take(&mut self.single));
    }

    /// Selects the next batch of suspects. Returns false if none are left.
    pub fn next_batch(&mut self) -> bool {
        self.unknown.clear();
        self.batch = self.suspects.split_off(self.suspects.len().saturating_sub(FsckRead::INODES_MAX));
        !self.batch.is_empty()
    }

    /// The request for a shard, which is the same in both queries.
    pub fn question(&self, shard: ShardId) -> FsckRead {
        FsckRead::Loans { loans: self.of(shard).collect() }
    }

    fn of(&self, shard: ShardId) -> impl Iterator<Item = Loan> {
        self.batch.iter().copied().filter(move |loan| loan.shards().contains(&shard))
    }

    /// Records a shard's reply to the first query.
    pub fn before(&mut self, shard: ShardId, seen: LoansSeen) {
        let known: BTreeSet<Loan> = seen.recorded.into_iter().chain(seen.under_way).collect();
        let unknown: Vec<Loan> = self.of(shard).filter(|loan| !known.contains(loan)).collect();
        self.unknown.extend(unknown.into_iter().map(|loan| (loan, shard)));
    }

    /// Returns the findings that a shard's reply to the second query confirms.
    pub fn after(&self, seen: LoansSeen) -> impl Iterator<Item = Finding> {
        let ends = seen.recorded.into_iter().flat_map(|loan| loan.shards().map(|shard| (loan, shard)));
        ends.filter(|end| self.unknown.contains(end)).map(|(loan, shard)| Finding::UnknownLoan { shard, loan })
    }
}
