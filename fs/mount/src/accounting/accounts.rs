//! The bounded table of a mount's counts by job and user, and which of them the hosts still lack.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use forebay_wire::activity::{ActivityRow, IoCounts, REPORT_INTERVAL_MS, ROWS_PER_MESSAGE, Waits};

/// Most accounts. One more, with [`OTHER_USERS`], takes the rest, and all of them fit one report.
const MAX_ACCOUNTS: usize = ROWS_PER_MESSAGE - 1;
/// Most jobs of one user. Further ones count as that user's I/O outside any job.
const JOBS_PER_USER: usize = 1024;
/// The user id under which I/O counts when the table is full.
const OTHER_USERS: u32 = u32::MAX;
/// An account that the hosts have is dropped after this long without I/O.
const IDLE_TIME: Duration = Duration::from_secs(600);
/// The same, while there are more than half as many accounts as one user may have.
const CROWDED_IDLE_TIME: Duration = Duration::from_secs(10);

/// The I/O of one user in one job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobCounts {
    /// Slurm's job id; `None` for processes outside any job.
    pub job: Option<u32>,
    pub uid: u32,
    pub counts: IoCounts,
}

#[derive(Debug)]
pub(super) struct Account {
    id: u64,
    counts: IoCounts,
    /// The counts at the last report.
    reported: IoCounts,
    /// The number of operations in the last report that a host took.
    delivered: u64,
    changed: Instant,
    pub waits: Waits,
    /// The written bytes that deduplication has found.
    pub deduplicated_bytes: u64,
    /// How many of those a host knows of.
    delivered_deduplicated_bytes: u64,
}

impl Account {
    fn is_due(&self) -> bool {
        self.delivered < self.counts.operations() || self.delivered_deduplicated_bytes < self.deduplicated_bytes
    }
}

#[derive(Debug, Default)]
pub(super) struct Accounts {
    /// By user and job.
    table: BTreeMap<(u32, Option<u32>), Account>,
    /// Includes the accounts that were dropped.
    pub total: IoCounts,
    last_report: Option<Instant>,
}

impl Accounts {
    pub fn add(&mut self, job: Option<u32>, uid: u32, counts: &IoCounts, now: Instant) -> &mut Account {
        let mut key = (uid, job);
        let is_new = |key: (u32, Option<u32>)| !self.table.contains_key(&key);
        let is_full = self.table.len() >= MAX_ACCOUNTS;
        if is_new(key) && (is_full || self.table.range((uid, Some(0))..=(uid, Some(u32::MAX))).count() >= JOBS_PER_USER)
        {
            key = if is_full && is_new((uid, None)) { (OTHER_USERS, None) } else { (uid, None) };
        }
        let account = self.table.entry(key).or_insert_with(|| {
            let (id, none) = (RandomState::new().hash_one(key), IoCounts::default());
            Account {
                id,
                counts: none,
                reported: none,
                delivered: 0,
                changed: now,
                waits: Waits::default(),
                deduplicated_bytes: 0,
                delivered_deduplicated_bytes: 0,
            }
        });
        account.counts.add(counts);
        account.changed = now;
        self.total.add(counts);
        account
    }

    pub fn list(&self) -> Vec<JobCounts> {
        self.table.iter().map(|(&(uid, job), account)| JobCounts { job, uid, counts: account.counts }).collect()
    }

    /// Drops idle accounts, and returns a row for each one that the hosts lack.
    pub fn changes(&mut self, now: Instant, node: &str, filesystem: &str) -> Vec<ActivityRow> {
        let idle_time = if self.table.len() > JOBS_PER_USER / 2 { CROWDED_IDLE_TIME } else { IDLE_TIME };
        self.table.retain(|_, account| account.is_due() || now.saturating_duration_since(account.changed) < idle_time);
        let elapsed_ms = self.last_report.replace(now).map_or(0, |last| (now - last).as_millis() as u64);
        let due = self.table.iter_mut().filter(|(_, account)| account.is_due());
        due.map(|(&(uid, job), account)| ActivityRow {
            id: account.id,
            node: node.into(),
            filesystem: filesystem.into(),
            job,
            uid,
            total: account.counts,
            recent: account.counts.since(&std::mem::replace(&mut account.reported, account.counts)),
            recent_ms: elapsed_ms.max(REPORT_INTERVAL_MS),
            age_ms: 0,
        })
        .collect()
    }

    /// The deduplicated bytes of the accounts that the hosts lack, by the ids of their rows.
    pub fn deduplicated(&self) -> Vec<(u64, u64)> {
        let due = self.table.values().filter(|account| account.is_due() && account.deduplicated_bytes > 0);
        due.map(|account| (account.id, account.deduplicated_bytes)).collect()
    }

    /// The same for the waits of jobs.
    pub fn waits(&self) -> Vec<(u64, Waits)> {
        let due = self.table.iter().filter(|((_, job), account)| job.is_some() && account.is_due());
        due.map(|(_, account)| (account.id, account.waits)).collect()
    }

    /// Records that a host has a result of [`Self::deduplicated`].
    pub fn delivered_deduplicated(&mut self, sent: &[(u64, u64)]) {
        let sent = BTreeMap::from_iter(sent.iter().copied());
        for account in self.table.values_mut() {
            if let Some(bytes) = sent.get(&account.id) {
                account.delivered_deduplicated_bytes = *bytes;
            }
        }
    }

    /// Records that a host has these accounts, each given by its job and user and with its number of operations.
    pub fn delivered(&mut self, sent: &[((Option<u32>, u32), u64)]) {
        for &((job, uid), operations) in sent {
            if let Some(account) = self.table.get_mut(&(uid, job)) {
                account.delivered = operations;
            }
        }
    }
}

#[cfg(test)]
#[path = "accounts_tests.rs"]
mod tests;
