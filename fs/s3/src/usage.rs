//! Counts requests and bytes, for Prometheus and for `forebay top`.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use forebay_net::metrics::Page;
use forebay_wire::activity::{ActivityRow, IoCounts};
use forebay_wire::metrics::{S3_IO_BYTES, S3_READY, S3_REQUESTS};
use hyper::StatusCode;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The I/O of one user in one filesystem.
#[derive(Clone, Default)]
pub struct Account(Arc<Mutex<IoCounts>>);

impl Account {
    pub fn count_read(&self, bytes: u64, began: Instant) {
        lock(&self.0).read.record(bytes, began.elapsed().as_micros() as u64);
    }

    pub fn count_write(&self, bytes: u64, began: Instant) {
        lock(&self.0).write.record(bytes, began.elapsed().as_micros() as u64);
    }

    pub fn count_request(&self, began: Instant) {
        let mut counts = lock(&self.0);
        counts.metadata_operations += 1;
        counts.metadata_time_us += began.elapsed().as_micros() as u64;
    }
}

struct Row {
    id: u64,
    account: Account,
    reported: IoCounts,
}

pub struct Usage {
    /// By filesystem and user.
    rows: Mutex<HashMap<(String, u32), Row>>,
    statuses: Mutex<BTreeMap<u16, u64>>,
    next_id: AtomicU64,
}

impl Usage {
    /// `first_id` is random, so that rows differ from those of other clients.
    pub fn new(first_id: u64) -> Self {
        Self { rows: Mutex::default(), statuses: Mutex::default(), next_id: first_id.into() }
    }

    pub fn account(&self, filesystem: &str, uid: u32) -> Account {
        let new = || Row {
            id: self.next_id.fetch_add(1, Relaxed),
            account: Account::default(),
            reported: IoCounts::default(),
        };
        lock(&self.rows).entry((filesystem.into(), uid)).or_insert_with(new).account.clone()
    }

    pub fn count_reply(&self, status: StatusCode) {
        *lock(&self.statuses).entry(status.as_u16()).or_default() += 1;
    }

    /// Returns the rows that have changed in the `recent_ms` since the previous call.
    pub fn changes(&self, node: &str, recent_ms: u64) -> Vec<ActivityRow> {
        let mut changed = Vec::new();
        for ((filesystem, uid), row) in lock(&self.rows).iter_mut() {
            let total = *lock(&row.account.0);
            let recent = total.since(&std::mem::replace(&mut row.reported, total));
            if recent.operations() > 0 {
                let (id, node, filesystem, uid) = (row.id, node.to_owned(), filesystem.clone(), *uid);
                changed.push(ActivityRow { id, node, filesystem, job: None, uid, total, recent, recent_ms, age_ms: 0 });
            }
        }
        changed
    }

    pub fn page(&self, is_ready: bool) -> Page {
        let (mut page, mut total) = (Page::default(), IoCounts::default());
        lock(&self.rows).values().for_each(|row| total.add(&lock(&row.account.0)));
        page.add(S3_READY, &[], u64::from(is_ready));
        page.add(S3_IO_BYTES, &[("operation", "read")], total.read.bytes);
        page.add(S3_IO_BYTES, &[("operation", "write")], total.write.bytes);
        for (status, count) in lock(&self.statuses).iter() {
            page.add(S3_REQUESTS, &[("status", &status.to_string())], *count);
        }
        page
    }
}
