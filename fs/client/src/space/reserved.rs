//! Keeps writes and recalls out of the space that the stager has reserved for jobs' scratch directories.
//!
//! The stager publishes the reserved bytes in [`xattr::RESERVED_BYTES`]. A client measures the space beside them, draws
//! on a part of it without asking again, and measures again when that part or its time is used up. Clients do not
//! coordinate, so each takes only a small part. That covers the filesystem's capacity. On the drives, the stager also holds
//! the space as a [grant](crate::grants), which no writer of any filesystem can overshoot.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_types::{ByteRange, Cred, Errno, InodeId};
use forebay_wire::meta::{MetaReply, ReadOp};
use forebay_wire::xattr;
use tokio::time::Instant;

use super::SpaceMeter;
use crate::cluster::RetryBudget;
use crate::shard::Shards;
use crate::{ClientError, wall_clock};

/// How long a measurement is used.
const MEASUREMENT_TTL: Duration = Duration::from_secs(2);
/// How long written bytes may be missing from the drives' reports.
const REPORT_DELAY: Duration = Duration::from_secs(2);
/// A client draws this fraction of the unreserved space before it measures again.
const PART: u64 = 8;
/// Bytes that a client writes before it first measures, so that small files need no request.
const UNMEASURED_BYTES: u64 = 1 << 20;
/// A read does not recall into this share of the hot tier, which stays free for writers.
const WRITERS_PERCENT: u64 = 10;

/// What a client knows of the unreserved space.
#[derive(Default)]
pub(crate) struct Unreserved {
    checks_writes: AtomicBool,
    state: Mutex<State>,
    /// Concurrent writers share one measurement.
    measuring: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// When the last measurement was taken, and the bytes that may still be drawn on it.
    allowance: Option<(Instant, u64)>,
    /// Bytes drawn without a valid measurement.
    unmeasured: u64,
    /// Bytes drawn, by the time of the measurement that they were drawn on.
    recent: Vec<(Instant, u64)>,
    /// The files that were found to be in a reserved directory since the last measurement.
    entitled: HashSet<InodeId>,
}

impl State {
    fn draw(&mut self, ino: InodeId, len: u64) -> bool {
        match &mut self.allowance {
            Some((at, _)) if at.elapsed() < MEASUREMENT_TTL && self.entitled.contains(&ino) => return true,
            Some((at, left)) if at.elapsed() < MEASUREMENT_TTL && *left >= len => *left -= len,
            Some((at, _)) if at.elapsed() < MEASUREMENT_TTL => return false,
            _ if self.unmeasured + len <= UNMEASURED_BYTES => self.unmeasured += len,
            _ => return false,
        }
        if let Some((_, drawn)) = self.recent.last_mut() {
            *drawn += len;
        }
        true
    }

    fn unreported_bytes(&mut self) -> u64 {
        self.recent.retain(|(at, _)| at.elapsed() < MEASUREMENT_TTL + REPORT_DELAY);
        self.recent.iter().map(|(_, bytes)| bytes).sum()
    }

    fn note_drawn(&mut self, len: u64) {
        self.recent.push((Instant::now(), len));
    }
}

impl Unreserved {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the bytes of an [`xattr::RESERVED_BYTES`] value, unless its time has passed.
fn parse(value: &[u8], now_s: i64) -> Option<u64> {
    let (bytes, until_s) = std::str::from_utf8(value).ok()?.split_once(' ')?;
    bytes.parse().ok().filter(|_| until_s.parse::<i64>().is_ok_and(|until_s| now_s < until_s))
}

impl Shards {
    /// Whether `fallocate` or the stager has reserved the space for a write.
    pub(crate) async fn is_reserved(&self, ino: InodeId, range: ByteRange) -> Result<bool, ClientError> {
        Ok(self.charge(ino, range).await?.is_reserved || self.is_in_scratch(ino).await?)
    }

    async fn is_in_scratch(&self, ino: InodeId) -> Result<bool, ClientError> {
        self.let_go(ino).await?;
        let find = async {
            let reply = self.read(ino.shard(), &Cred::ROOT, ReadOp::QuotaDir { ino }).await?;
            let MetaReply::QuotaDir(Some(dir)) = reply else { return Ok(false) };
            self.read(dir.shard(), &Cred::ROOT, ReadOp::GetXattr { ino: dir, name: xattr::RESERVATION.into() })
                .await
                .map(|_| true)
        };
        match find.await {
            Err(ClientError::Posix(Errno::NoData | Errno::NoEntry)) => Ok(false),
            found => found,
        }
    }
}

impl SpaceMeter {
    pub fn respect_reservations(&self) {
        self.unreserved.checks_writes.store(true, Ordering::Relaxed);
    }

    pub async fn need_unreserved(&self, len: u64) -> Result<(), ClientError> {
        let reserved = self.reserved_bytes().await?;
        if reserved > 0 && self.statfs().await?.free_bytes.saturating_sub(reserved) < len {
            return Err(Errno::NoSpace.into());
        }
        Ok(())
    }

    pub async fn admit_write(&self, ino: InodeId, len: usize) -> Result<(), ClientError> {
        if !self.unreserved.checks_writes.load(Ordering::Relaxed) || self.unreserved.lock().draw(ino, len as u64) {
            return Ok(());
        }
        match Box::pin(self.measure_for_write(ino, len as u64)).await {
            Err(error @ ClientError::Posix(Errno::NoSpace)) => Err(error),
            // An outage must not keep data out of the write-back cache.
            _ => Ok(()),
        }
    }

    async fn measure_for_write(&self, ino: InodeId, len: u64) -> Result<(), ClientError> {
        let mut attempts = RetryBudget::new(self.shards.cluster.options().timeout);
        loop {
            let one_at_a_time = self.unreserved.measuring.lock().await;
            if self.unreserved.lock().draw(ino, len) {
                return Ok(());
            }
            let measured = tokio::time::timeout(MEASUREMENT_TTL, self.room_for(ino, len)).await;
            let (room, is_entitled) = measured.ok().and_then(Result::ok).unwrap_or((u64::MAX, false));
            let unreported = {
                let mut state = self.unreserved.lock();
                let unreported = state.unreported_bytes().max(self.files.dirty_bytes());
                let room = room.saturating_sub(unreported);
                if state.allowance.is_none_or(|(at, _)| at.elapsed() >= MEASUREMENT_TTL) {
                    state.entitled.clear();
                    state.allowance = Some((Instant::now(), 0));
                }
                // Without room, a writer that keeps trying must not get these bytes after each measurement.
                state.unmeasured = UNMEASURED_BYTES.saturating_sub(room.saturating_sub(len));
                if is_entitled {
                    state.entitled.insert(ino);
                    return Ok(());
                }
                if room >= len {
                    state.allowance = Some((Instant::now(), (room - len) / PART));
                    state.note_drawn(len);
                    return Ok(());
                }
                state.unreported_bytes()
            };
            drop(one_at_a_time);
            let may_change = unreported > 0 || self.cached_space.is_being_freed(&self.shards).await;
            if !may_change || attempts.pause("the free space is reserved for jobs").await.is_err() {
                return Err(Errno::NoSpace.into());
            }
        }
    }

    /// Returns the free bytes beside the reservations, and whether the file may use those too.
    async fn room_for(&self, ino: InodeId, len: u64) -> Result<(u64, bool), ClientError> {
        let reserved = self.reserved_bytes().await?;
        if reserved == 0 {
            return Ok((u64::MAX, false));
        }
        let room = self.statfs().await?.free_bytes.saturating_sub(reserved);
        let unreported = self.unreserved.lock().unreported_bytes().max(self.files.dirty_bytes());
        Ok((room, room.saturating_sub(unreported) < len && self.shards.is_in_scratch(ino).await?))
    }

    async fn reserved_bytes(&self) -> Result<u64, ClientError> {
        let read = async {
            let jobs = self.names.lookup(&Cred::ROOT, InodeId::ROOT, b"job").await?;
            self.names.getxattr(&Cred::ROOT, jobs.ino, xattr::RESERVED_BYTES.as_bytes()).await
        };
        match read.await {
            Err(ClientError::Posix(Errno::NoEntry | Errno::NoData)) => Ok(0),
            value => Ok(parse(&value?, wall_clock().secs).unwrap_or(0)),
        }
    }

    /// Whether a read may recall `len` bytes. Otherwise the hot tier is nearly full, and the read must bypass it.
    pub async fn has_room_to_recall(&self, len: u64) -> Result<bool, ClientError> {
        let (reserved, space) = futures::try_join!(self.reserved_bytes(), self.latest_space())?;
        let mut state = self.unreserved.lock();
        let taken = reserved.saturating_add(state.unreported_bytes()).saturating_add(len);
        let has_room = space.free_bytes.saturating_sub(taken) >= space.total_bytes / 100 * WRITERS_PERCENT;
        if has_room {
            state.note_drawn(len);
        }
        Ok(has_room)
    }
}

#[cfg(test)]
#[path = "reserved_tests.rs"]
mod tests;
