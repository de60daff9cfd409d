//! Hedged reads: races a slow drive against reconstruction from the other chunks.

use std::mem::DropGuard;
use std::pin::pin;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{HedgeDelay, HedgePolicy};
use forebay_types::HostId;
use forebay_wire::chunk::GetChunk;
use forebay_wire::map::DriveClass;
use tokio::time::Instant;

use super::{ChunkFailure, ReadError, Stripes};

impl Stripes {
    fn hedge_policy(&self, class: DriveClass) -> MutexGuard<'_, HedgePolicy> {
        self.hedge_policy[class as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Awaits the read `sent`. If it fails or is much slower than other drives, reconstructs the data with `otherwise`,
    /// and returns whichever succeeds first. With a `host`, the read may be [queued](super::queue) for it, and `sent`
    /// then runs only if its batch does not yield the blocks.
    pub(super) async fn read_hedged<R: Future<Output = Result<Bytes, ReadError>>>(
        &self,
        (class, get, host): (DriveClass, GetChunk, Option<HostId>),
        sent: impl Future<Output = Result<Bytes, ChunkFailure>>,
        otherwise: impl Fn(ChunkFailure) -> R,
    ) -> Result<Bytes, ReadError> {
        let (drive, blocks) = (get.drive, get.blocks);
        let hedge_delay = self.hedge_policy(class).begin(drive, blocks);
        if hedge_delay == HedgeDelay::Avoid
            && let Ok(rebuilt) = otherwise(String::from("its drive has been slow").into()).await
        {
            return Ok(rebuilt);
        }
        // The latency counts until the drive replies or the reader stops waiting.
        let timing = DropGuard::new(Instant::now(), |since| {
            let nanos = since.elapsed().as_nanos() as u64;
            self.hedge_policy(class).took(drive, blocks, nanos);
        });
        let delay = match hedge_delay {
            HedgeDelay::For(nanos) => Some(Duration::from_nanos(nanos)),
            HedgeDelay::Unknown | HedgeDelay::Avoid => None,
        };
        let (_counted, queued) = match (&self.queues, host, delay) {
            (Some(queues), Some(host), Some(delay)) => queues.offer(host, get, delay),
            _ => (None, None),
        };
        let (batched, late) = queued.unzip();
        let alone = pin!(sent);
        let mut sent = pin!(async move {
            if let Some(batched) = batched
                && let Ok(found) = batched.await
            {
                return found.map_err(ChunkFailure::from);
            }
            alone.await
        });
        let is_late = async move {
            if let Some(late) = late
                && late.await.is_ok()
            {
                return;
            }
            // A read outside a batch times its own hedge delay.
            match delay {
                Some(delay) => tokio::time::sleep(delay).await,
                None => std::future::pending().await,
            }
        };
        let waited = tokio::select! {
            biased;
            found = &mut sent => Some(found),
            () = is_late => None,
        };
        let failure = match waited {
            Some(Ok(blocks)) => return Ok(blocks),
            Some(Err(failure)) => failure,
            None if !self.hedge_policy(class).may_hedge(drive, blocks) => match sent.await {
                Ok(blocks) => return Ok(blocks),
                Err(failure) => failure,
            },
            None => {
                let rebuilt = otherwise(String::from("its drive is slow").into());
                tokio::pin!(rebuilt);
                tokio::select! {
                    sent = &mut sent => match sent {
                        Ok(blocks) => return Ok(blocks),
                        Err(_) => return rebuilt.await,
                    },
                    rebuilt = &mut rebuilt => match rebuilt {
                        Ok(blocks) => return Ok(blocks),
                        Err(error) => return sent.await.map_err(|_| error),
                    },
                }
            }
        };
        drop(timing);
        otherwise(failure).await
    }
}
