//! [Loans](crate::loans) are recorded by both of their shards.
//!
//! One that an examination has found in a single shard may just have been made or returned. So both are asked twice more. A loan is made once and
//! returned once: where one shard knows nothing of it, not even by a transaction, and the other has it still after that, something was lost.

use std::collections::BTreeSet;

use forebay_env::Kv;
use forebay_types::{ShardId, Timestamp};
use forebay_wire::meta::{Finding, FsckRead, Loan, LoansSeen, PeerAction};

use super::look::readable;
use crate::error::ShardError;
use crate::key::{Keys, Slot};
use crate::record::decode;
use crate::shard::Shard;

/// What a row of loans says, where it can be read and may be where it is. `key`: from the table's letter on.
pub(super) fn sound(me: ShardId, key: &[u8], value: &[u8]) -> Option<Loan> {
    let loan: Loan = decode("loan", value).ok()?;
    let [lender, borrower] = loan.shards();
    ((lender == me) != (borrower == me) && Keys(Slot::FIRST, me).loan(&loan)[3..] == *key).then_some(loan)
}

impl<K: Kv> Shard<K> {
    /// Answers [`FsckRead::Loans`].
    pub fn look_at_loans(&self, loans: &[Loan]) -> Result<LoansSeen, ShardError> {
        let (tx, mut seen) = (self.view(Timestamp::default()), LoansSeen::default());
        let asked: BTreeSet<&Loan> = loans.iter().take(FsckRead::INODES_MAX).collect();
        for loan in &asked {
            seen.recorded.extend(readable::<Loan>(&tx, &tx.keys.loan(loan))?);
        }
        let records = self.transactions()?.into_iter().filter_map(|(_, record)| record);
        for (_, action) in records.flat_map(|record| record.round.asks) {
            if let PeerAction::Lend { loans } | PeerAction::Return { loans } = action {
                seen.under_way.extend(loans.into_iter().filter(|loan| asked.contains(loan)));
            }
        }
        Ok(seen)
    }
}

/// What an examination has of loans.
#[derive(Default)]
pub(super) struct Loans {
    /// Those of the part under examination that one shard has told of.
    single: BTreeSet<Loan>,
    suspects: Vec<Loan>,
    /// Suspects that are being asked about.
    batch: Vec<Loan>,
    /// Who knew nothing of which when first asked.
    unknown: BTreeSet<(Loan, ShardId)>,
}

impl Loans {
    /// The examination of a part begins, or begins anew.
    pub fn begin_part(&mut self) {
        self.single.clear();
    }

    /// A shard has these.
    pub fn extend(&mut self, loans: Vec<Loan>) {
        for loan in loans {
            if !self.single.remove(&loan) {
                self.single.insert(loan);
            }
        }
    }

    /// All shards have told what they have of the part.
    pub fn end_part(&mut self) {
        self.suspects.extend(std::mem::take(&mut self.single));
    }

    /// Turns to the next suspects; whether there are any.
    pub fn next_batch(&mut self) -> bool {
        self.unknown.clear();
        self.batch = self.suspects.split_off(self.suspects.len().saturating_sub(FsckRead::INODES_MAX));
        !self.batch.is_empty()
    }

    /// What a shard is asked, both times.
    pub fn question(&self, shard: ShardId) -> FsckRead {
        FsckRead::Loans { loans: self.of(shard).collect() }
    }

    fn of(&self, shard: ShardId) -> impl Iterator<Item = Loan> {
        self.batch.iter().copied().filter(move |loan| loan.shards().contains(&shard))
    }

    /// A shard's first answer.
    pub fn before(&mut self, shard: ShardId, seen: LoansSeen) {
        let known: BTreeSet<Loan> = seen.recorded.into_iter().chain(seen.under_way).collect();
        let unknown: Vec<Loan> = self.of(shard).filter(|loan| !known.contains(loan)).collect();
        self.unknown.extend(unknown.into_iter().map(|loan| (loan, shard)));
    }

    /// What follows from a shard's second answer.
    pub fn after(&self, seen: LoansSeen) -> impl Iterator<Item = Finding> {
        let ends = seen.recorded.into_iter().flat_map(|loan| loan.shards().map(|shard| (loan, shard)));
        ends.filter(|end| self.unknown.contains(end)).map(|(loan, shard)| Finding::UnknownLoan { shard, loan })
    }
}
