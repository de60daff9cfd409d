//! A client's read-around cache and hedged reads. Models `client`'s `around.rs` and `stripe/hedge.rs`.

use std::cell::RefCell;
use std::ops::Range;
use std::pin::pin;

use bytes::Bytes;
use forebay_cache::{HedgeDelay, HedgePolicy, ReadAround, part};
use forebay_types::{DriveId, StripeRef};
use forebay_wire::map::ClusterMap;
use futures::future::{Either, select};

use super::stripes::{Caller, ChunkFailure, ReadError, failure};
use super::world::World;

/// Cache capacity; small, so that many reads go to the drives.
const KEPT_BYTES: u64 = 2 << 20;

/// One client's read-around cache and latency statistics.
pub(super) struct ReadState {
    around: RefCell<ReadAround>,
    hedge_policy: RefCell<HedgePolicy>,
}

/// Records a drive's latency when dropped, that is, when the drive has replied or the read is abandoned.
struct Timing<'a> {
    near: &'a ReadState,
    world: &'a World,
    drive: DriveId,
    blocks: u32,
    since: u64,
}

impl Drop for Timing<'_> {
    fn drop(&mut self) {
        let nanos = self.world.tasks.now() - self.since;
        self.near.hedge_policy.borrow_mut().took(self.drive, self.blocks, nanos);
    }
}

impl ReadState {
    pub fn new() -> Self {
        Self { around: RefCell::new(ReadAround::new(KEPT_BYTES)), hedge_policy: RefCell::default() }
    }

    /// Reads `len` bytes of a stripe through the cache, widening the read if the policy says so.
    pub async fn read(&self, caller: &Caller, map: &ClusterMap, at: StripeRef, len: u32) -> Result<Vec<u8>, ReadError> {
        let wanted: Range<u32> = at.offset..at.offset + len;
        if let Some(found) = self.around.borrow_mut().find(at.stripe, &wanted) {
            return Ok(found.concat());
        }
        let data_bytes = u32::from(at.geometry.data) * at.chunk_bytes;
        let range = self.around.borrow_mut().widen(at.stripe, data_bytes, wanted.clone());
        if range != wanted {
            // If the wider read fails, the requested range may still be readable.
            let all = StripeRef { offset: range.start, ..at };
            if let Ok(read) = caller.read_far(map, all, range.end - range.start).await {
                let (pieces, from) = (vec![Bytes::from(read)], (wanted.start - range.start) as usize);
                let found = part(&pieces, from..from + len as usize).expect("all of it was read");
                self.around.borrow_mut().keep(at.stripe, range.start, pieces);
                return Ok(found.to_vec());
            }
        }
        caller.read_far(map, at, len).await
    }

    /// Returns the drive's reply. If that fails or is much slower than usual, reconstructs the data with `otherwise`
    /// and returns whichever finishes first.
    pub async fn quickest<R: Future<Output = Result<Bytes, ReadError>>>(
        &self,
        world: &World,
        (drive, blocks): (DriveId, u32),
        sent: impl Future<Output = Result<Bytes, ChunkFailure>>,
        otherwise: impl Fn(ChunkFailure) -> R,
    ) -> Result<Bytes, ReadError> {
        let hedge_delay = self.hedge_policy.borrow_mut().begin(drive, blocks);
        if hedge_delay == HedgeDelay::Avoid
            && let Ok(rebuilt) = otherwise(failure("its drive has been slow")).await
        {
            return Ok(rebuilt);
        }
        let timing = Timing { near: self, world, drive, blocks, since: world.tasks.now() };
        let mut sent = pin!(sent);
        let waited = match hedge_delay {
            HedgeDelay::For(nanos) => world.tasks.within(nanos, &mut sent).await,
            HedgeDelay::Unknown | HedgeDelay::Avoid => Some(sent.as_mut().await),
        };
        let may_hedge = || self.hedge_policy.borrow_mut().may_hedge(drive, blocks);
        let answer = match waited {
            Some(answer) => answer,
            None if !may_hedge() => sent.await,
            None => {
                let rebuilt = pin!(otherwise(failure("its drive is slow")));
                return match select(sent, rebuilt).await {
                    Either::Left((Ok(blocks), _)) | Either::Right((Ok(blocks), _)) => Ok(blocks),
                    Either::Left((Err(_), rebuilt)) => rebuilt.await,
                    Either::Right((Err(error), sent)) => sent.await.map_err(|_| error),
                };
            }
        };
        drop(timing);
        match answer {
            Ok(blocks) => Ok(blocks),
            Err(failure) => otherwise(failure).await,
        }
    }
}
