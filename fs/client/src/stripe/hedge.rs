//! Hedged reads: races a slow drive against reconstruction from the other chunks.

use std::mem::DropGuard;
use std::pin::pin;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{HedgeDelay, HedgePolicy};
use forebay_types::DriveId;
use forebay_wire::map::DriveClass;
use tokio::time::Instant;

use super::{ChunkFailure, ReadError, Stripes};

impl Stripes {
    fn hedge_policy(&self, class: DriveClass) -> MutexGuard<'_, HedgePolicy> {
        self.hedge_policy[class as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Awaits the read `sent`. If it fails or is much slower than other drives, reconstructs the data with `otherwise`,
    /// and returns whichever succeeds first. The drive's latency counts from `since`, if a batch has asked it before.
    pub(super) async fn read_hedged<R: Future<Output = Result<Bytes, ReadError>>>(
        &self,
        (class, drive, blocks): (DriveClass, DriveId, u32),
        since: Option<Instant>,
        sent: impl Future<Output = Result<Bytes, ChunkFailure>>,
        otherwise: impl Fn(ChunkFailure) -> R,
    ) -> Result<Bytes, ReadError> {
        let hedge_delay = self.hedge_policy(class).begin(drive, blocks);
        if hedge_delay == HedgeDelay::Avoid
            && let Ok(rebuilt) = otherwise(String::from("its drive has been slow").into()).await
        {
            return Ok(rebuilt);
        }
        // The latency counts until the drive replies or the reader stops waiting.
        let timing = DropGuard::new(since.unwrap_or_else(Instant::now), |since| {
            let nanos = since.elapsed().as_nanos() as u64;
            self.hedge_policy(class).took(drive, blocks, nanos);
        });
        let mut sent = pin!(sent);
        let waited = match hedge_delay {
            HedgeDelay::For(nanos) => tokio::time::timeout(Duration::from_nanos(nanos), &mut sent).await.ok(),
            HedgeDelay::Unknown | HedgeDelay::Avoid => Some((&mut sent).await),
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
