//! The session's grant of space on the drives, from the cluster group.
//!
//! It grows with the rate of writing, is renewed in the background before it runs out, and is returned when the client
//! is idle. The last few percent of the drives are never granted. Writes go through there, once no promise is left that
//! they could break.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_types::{ByteRange, Errno, InodeId};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::grant::{Demand, SpaceGrant, SpaceRequest};
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::REFUSED_FOR;
use crate::ClientError;
use crate::write_back::WriteBack;

/// The grant of a client that writes little.
const LEAST_BYTES: u64 = 32 << 20;
/// A grant is renewed at this interval, so that it shrinks when space becomes short.
const RENEW_EVERY: Duration = Duration::from_secs(2);
/// After this many renewals without a write, the grant is returned.
const IDLE_RENEWALS: u32 = 5;
/// Once this much was written without a grant, the client tells the cluster group at once.
const UNGRANTED_REPORT_BYTES: u64 = 4 << 20;
/// How long a writer waits for other sessions to use or return their grants.
const PROMISES_WAIT: Duration = Duration::from_secs(15);
/// How long it waits for the drives' reports, while only reservations are in its way.
const REPORTS_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    left: u64,
    /// The next renewal is due when less than this is left.
    low: u64,
    /// Bytes drawn since the last request that was answered.
    drawn: u64,
    /// Bytes that were drawn and not stored at that request.
    held: u64,
    /// Bytes sent to the drives without a grant since that request.
    ungranted: u64,
    /// Bytes that the session keeps promised for jobs, and the number that the cluster group has last got.
    for_jobs: u64,
    reported_for_jobs: u64,
    idle_renewals: u32,
    refusal: Option<(Instant, SpaceGrant)>,
    /// Since when every request has been refused.
    refused_since: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct DriveGrant {
    state: Mutex<State>,
    /// Serializes the requests.
    asking: tokio::sync::Mutex<()>,
    is_low: Notify,
}

impl DriveGrant {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes `bytes` from the grant, if it has them.
    pub fn draw(&self, bytes: u64) -> bool {
        let mut state = self.lock();
        let Some(left) = state.left.checked_sub(bytes) else { return false };
        (state.left, state.drawn, state.idle_renewals) = (left, state.drawn + bytes, 0);
        if left < state.low {
            state.low = 0;
            self.is_low.notify_one();
        }
        true
    }

    /// Counts `bytes` that go to the drives without a grant. They may take space that was just freed, which the drives'
    /// next report then shows as free.
    pub fn count_ungranted(&self, bytes: u64) {
        let mut state = self.lock();
        state.ungranted += bytes;
        if state.ungranted >= UNGRANTED_REPORT_BYTES {
            self.is_low.notify_one();
        }
    }

    /// Has the next renewal, which is due at once, keep `bytes` promised for jobs.
    pub fn keep_for_jobs(&self, bytes: u64) {
        if std::mem::replace(&mut self.lock().for_jobs, bytes) != bytes {
            self.is_low.notify_one();
        }
    }

    /// Forgets the grant of a session that has ended.
    pub fn clear(&self) {
        self.lock().left = 0;
    }
}

impl WriteBack {
    /// Background task that renews and returns the grant.
    pub(crate) async fn run_grant_renewal(self) {
        let grant = &self.files.space_grant;
        loop {
            let _ = tokio::time::timeout(RENEW_EVERY, grant.is_low.notified()).await;
            let _one_at_a_time = grant.asking.lock().await;
            let has_any = {
                let mut state = grant.lock();
                state.idle_renewals = state.idle_renewals.saturating_add(1);
                let for_jobs = state.for_jobs.max(state.reported_for_jobs);
                state.left + state.drawn + state.held + state.ungranted + for_jobs > 0
            };
            if has_any && let Err(error) = self.renew_space(0, Some(RENEW_EVERY)).await {
                tracing::debug!(%error, "cannot renew the grant of space");
            }
        }
    }

    /// Replaces the grant. The caller holds the lock for requests.
    async fn renew_space(&self, need_bytes: u64, timeout: Option<Duration>) -> Result<SpaceGrant, ClientError> {
        let (grant, cluster) = (&self.files.space_grant, &self.shards.cluster);
        let (request, drawn, ungranted, for_jobs) = {
            let mut state = grant.lock();
            let is_idle = need_bytes == 0 && (state.idle_renewals > IDLE_RENEWALS || state.refusal.is_some());
            if is_idle {
                // If the request fails, these bytes make the next round repeat it.
                state.held += std::mem::take(&mut state.left).min(1);
            }
            let most = 4 * cluster.options().dirty_limit_bytes;
            let want_bytes = if is_idle { 0 } else { state.drawn.saturating_mul(4).min(most).max(LEAST_BYTES) };
            let held_bytes = (state.held + state.drawn).min(self.files.dirty_bytes());
            let (demand, stored_bytes) = (
                Demand { held_bytes: held_bytes + state.for_jobs, need_bytes, want_bytes },
                state.held + state.drawn - held_bytes + state.ungranted,
            );
            let request = SpaceRequest { session: self.shards.session.id(), demand, stored_bytes };
            (request, state.drawn, state.ungranted, state.for_jobs)
        };
        let reply = match timeout {
            Some(timeout) => cluster.ask_within(&ClusterRequest::GrantSpace(request), timeout).await,
            None => cluster.ask(&ClusterRequest::GrantSpace(request)).await,
        };
        let reply = match reply {
            Ok(ClusterReply::SpaceGrant(reply)) => reply,
            Ok(_) => return Err(ClientError::UnexpectedReply { what: "GrantSpace" }),
            Err(ClientError::Cluster(forebay_wire::cluster::ClusterError::SessionEnded { session })) => {
                self.shards.session.mark_ended(session);
                return Err(ClientError::SessionEnded);
            }
            Err(error) => return Err(error),
        };
        let mut state = grant.lock();
        (state.drawn, state.held) = (state.drawn - drawn, request.demand.held_bytes - for_jobs);
        (state.ungranted, state.reported_for_jobs) = (state.ungranted - ungranted, for_jobs);
        (state.left, state.low) = (reply.bytes.saturating_sub(state.drawn), reply.bytes / 2);
        if need_bytes > 0 {
            let (now, is_refused) = (Instant::now(), reply.bytes == 0);
            let goes_on = state.refusal.is_some_and(|(at, _)| at.elapsed() < PROMISES_WAIT);
            let is_blocked = is_refused && (reply.promised_bytes > 0 || reply.has_reservations || reply.is_incomplete);
            state.refused_since = is_blocked.then(|| state.refused_since.filter(|_| goes_on).unwrap_or(now));
            state.refusal = is_refused.then_some((now, reply));
        }
        Ok(reply)
    }

    /// Draws `bytes`, from a new grant if need be. The inner error is the cluster group's refusal.
    pub(crate) fn request_space(&self, bytes: u64) -> BoxFuture<'_, Result<Result<(), SpaceGrant>, ClientError>> {
        let (grant, attempts) = (&self.files.space_grant, self.shards.cluster.retry_budget());
        let request = async move {
            let _one_at_a_time = grant.asking.lock().await;
            while !grant.draw(bytes) {
                let refusal = grant.lock().refusal.filter(|(at, _)| at.elapsed() < REFUSED_FOR);
                if let Some((_, refusal)) = refusal {
                    if !refusal.is_incomplete
                        || grant.lock().refused_since.is_none_or(|since| since.elapsed() >= PROMISES_WAIT)
                    {
                        return Ok(Err(refusal));
                    }
                    // The leader waits for the drives' next reports, and does not announce them.
                    tokio::time::sleep(REFUSED_FOR / 5).await;
                }
                self.shards.session.until_open(&attempts).await?;
                match self.renew_space(bytes, None).await {
                    Ok(_) | Err(ClientError::SessionEnded) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(Ok(()))
        };
        Box::pin(async move { attempts.within("the cluster group has not granted space", request).await })
    }

    /// Obtains space for `range`, which may be reserved in the file `ino`. Returns false if the caller must try the drives
    /// without a grant, and fails if all their space is promised.
    pub(crate) fn take_space(
        &self,
        ino: Option<InodeId>,
        range: ByteRange,
    ) -> BoxFuture<'_, Result<bool, ClientError>> {
        Box::pin(async move {
            let (grant, began) = (&self.files.space_grant, Instant::now());
            loop {
                let Err(refusal) = self.request_space(range.len).await? else { return Ok(true) };
                let may_change = refusal.promised_bytes > 0 || refusal.is_incomplete;
                let breaks_no_promise = match ino {
                    _ if !may_change && !refusal.has_reservations => true,
                    Some(ino) => self.shards.is_reserved(ino, range).await?,
                    None => false,
                };
                if breaks_no_promise {
                    grant.count_ungranted(range.len);
                    return Ok(false);
                }
                if grant.lock().held > 0 {
                    self.flush_where(|_| true).await;
                }
                let waited = grant.lock().refused_since.unwrap_or(began).elapsed();
                let waits = waited < if may_change { PROMISES_WAIT } else { REPORTS_WAIT }
                    || self.cached_space.is_being_freed(&self.shards).await;
                if !waits || began.elapsed() >= self.shards.cluster.options().timeout {
                    return Err(Errno::NoSpace.into());
                }
                // Nothing notifies a client of returned or freed space.
                tokio::time::sleep(REFUSED_FOR).await;
            }
        })
    }

    /// Obtains space for data that a mover is about to store. Work that frees space needs none.
    pub(crate) async fn admit_move(&self, bytes: usize) -> Result<(), ClientError> {
        if !self.stripes.uses_spare && !self.files.space_grant.draw(bytes as u64) {
            self.take_space(None, ByteRange::new(0, bytes as u64)).await?;
        }
        Ok(())
    }

    /// Obtains space for a reservation of `bytes`, and returns the part of `free_bytes` that it may take. If that is
    /// less, it can still cover the holes in the range.
    pub(crate) async fn reservable(&self, bytes: u64, free_bytes: u64) -> Result<u64, ClientError> {
        const SMALLEST_BYTES: u64 = 64 << 10;
        let (began, mut asked) = (Instant::now(), bytes.min(free_bytes));
        loop {
            let Err(refusal) = self.request_space(asked).await? else {
                return Ok(if asked == bytes { free_bytes } else { asked });
            };
            // The refusal of so much says nothing about the next request.
            self.files.space_grant.lock().refusal = None;
            let wait = if refusal.promised_bytes > 0 || refusal.is_incomplete { PROMISES_WAIT } else { REPORTS_WAIT };
            if asked == bytes && began.elapsed() < wait.min(self.shards.cluster.options().timeout / 2) {
                // Nothing notifies a client of returned space.
                tokio::time::sleep(REFUSED_FOR).await;
            } else if asked > SMALLEST_BYTES {
                asked /= 2;
            } else {
                return Ok(0);
            }
        }
    }
}
