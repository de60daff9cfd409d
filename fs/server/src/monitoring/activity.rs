//! The per-job I/O counts that mounts have reported to this host. They are kept in memory only.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use forebay_wire::activity::{ActivityQuery, ActivityRow, ActivityRows, NAME_MAX_BYTES, ROWS_PER_MESSAGE, Waits};

/// Most rows in the table, which then takes about 35 MiB.
const MAX_ROWS: usize = 28_000;
/// Rows that are dropped at once when the table is full.
const DROPPED_ROWS: usize = MAX_ROWS / 16;
/// How long a row is shown after its last report: 7 days.
const KEEP_MS: u64 = 7 * 24 * 3_600_000;

/// Rows by their id, each with the time of its last report, the bytes that deduplication has saved, and its waits.
type Rows = HashMap<u64, (u64, ActivityRow, (u64, Waits))>;

/// A bounded table of rows.
#[derive(Default)]
pub(crate) struct ActivityTable {
    rows: Mutex<Rows>,
    /// The filesystem that had each name when the table was last used.
    ids: Mutex<HashMap<String, forebay_types::FsId>>,
}

impl ActivityTable {
    /// Drops the rows of a name that a new filesystem has taken. Their jobs may be another organization's.
    pub fn follow(&self, filesystems: &[forebay_wire::map::FsEntry]) {
        let mut ids = self.ids.lock().unwrap_or_else(PoisonError::into_inner);
        for fs in filesystems {
            if ids.get(fs.given_name()).is_none_or(|id| *id < fs.id)
                && ids.insert(fs.given_name().into(), fs.id).is_some()
            {
                self.rows
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .retain(|_, (_, row, _)| row.filesystem != fs.given_name());
            }
        }
    }

    /// Stores the rows of a report. A row that is older than the stored one is ignored.
    pub fn record(&self, now_ms: u64, reported: Vec<ActivityRow>) {
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        for mut row in reported {
            match rows.get(&row.id) {
                Some((_, known, _)) if known.total.operations() >= row.total.operations() => continue,
                None if rows.len() >= MAX_ROWS => make_room(&mut rows, now_ms),
                _ => {}
            }
            shorten(&mut row.node);
            shorten(&mut row.filesystem);
            let details = rows.get(&row.id).map(|(.., details)| *details).unwrap_or_default();
            rows.insert(row.id, (now_ms, row, details));
        }
    }

    /// Stores the bytes that deduplication has saved in rows that are in the table.
    pub fn record_deduplicated(&self, saved: &[(u64, u64)]) {
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        for &(id, bytes) in saved {
            rows.entry(id).and_modify(|(.., (known, _))| *known = bytes.max(*known));
        }
    }

    /// Returns those of the rows in which deduplication has saved bytes, with the bytes.
    pub fn deduplicated(&self, ids: &[u64]) -> Vec<(u64, u64)> {
        let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        ids.iter().filter_map(|id| Some((*id, rows.get(id)?.2.0))).filter(|(_, bytes)| *bytes > 0).collect()
    }

    /// Stores the waits in rows that are in the table.
    pub fn record_waits(&self, reported: &[(u64, Waits)]) {
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        for (id, waits) in reported {
            rows.entry(*id).and_modify(|(.., (_, known))| known.catch_up(waits));
        }
    }

    /// Returns the waits in these rows.
    pub fn waits(&self, ids: &[u64]) -> Vec<(u64, Waits)> {
        let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        ids.iter().take(ROWS_PER_MESSAGE).filter_map(|id| Some((*id, rows.get(id)?.2.1))).collect()
    }

    /// Returns the rows that match, the latest first.
    pub fn select(&self, now_ms: u64, query: ActivityQuery) -> ActivityRows {
        let rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner);
        let oldest_ms = query.within_ms.unwrap_or(KEEP_MS).min(KEEP_MS);
        let mut found: Vec<_> = rows
            .values()
            .map(|(at_ms, row, _)| (now_ms.saturating_sub(*at_ms), row))
            .filter(|(age_ms, row)| *age_ms <= oldest_ms && query.uid.is_none_or(|uid| uid == row.uid))
            .filter(|(_, row)| query.job.is_none() || query.job == row.job)
            .collect();
        found.sort_unstable_by_key(|(age_ms, _)| *age_ms);
        let truncated = found.len() > ROWS_PER_MESSAGE;
        let found = found.into_iter().take(ROWS_PER_MESSAGE);
        ActivityRows { rows: found.map(|(age_ms, row)| ActivityRow { age_ms, ..row.clone() }).collect(), truncated }
    }
}

fn shorten(name: &mut String) {
    while name.len() > NAME_MAX_BYTES {
        name.pop();
    }
    name.shrink_to_fit();
}

/// Drops expired rows, then the oldest rows of the users who have the most. So one user's many jobs do not push out
/// those of others.
fn make_room(rows: &mut Rows, now_ms: u64) {
    rows.retain(|_, (at_ms, ..)| now_ms.saturating_sub(*at_ms) <= KEEP_MS);
    let mut all: Vec<_> =
        rows.values().map(|(at_ms, row, _)| (row.uid, now_ms.saturating_sub(*at_ms), row.id)).collect();
    all.sort_unstable();
    let users = all.chunk_by(|one, other| one.0 == other.0);
    let mut ranked: Vec<_> =
        users.flat_map(|own| own.iter().enumerate().map(|(rank, (_, age_ms, id))| (rank, *age_ms, *id))).collect();
    ranked.sort_unstable();
    for (_, _, id) in ranked.iter().skip(MAX_ROWS - DROPPED_ROWS) {
        rows.remove(id);
    }
}

#[cfg(test)]
#[path = "activity_tests.rs"]
mod tests;
