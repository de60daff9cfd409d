//! Probes a source before it is imported.
//!
//! A source's version is a digest of its whole listing, which takes minutes for a bucket with millions of objects. A
//! probe therefore replies within seconds with its progress, and the caller polls. Each poll joins the listing in
//! progress. A listing that is no longer polled stops by itself.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use forebay_object::Tier;
use forebay_tier::name;
use forebay_tier::pin::Pin;
use forebay_types::TierId;
use forebay_wire::tier::{Progress, TaskState, TierError, TierReply, TierUser};
use futures::stream::StreamExt;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::import::single;
use super::lock;
use super::stores::Stores;
use super::survey::{Patterns, Tally};

/// Maximum time to reply. Callers time out after 5 s.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a listing continues, or its result is kept, after the last poll.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of concurrent listings.
const LISTINGS_MAX: usize = 64;
/// Objects listed between checks that the caller is still polling.
const IDLE_CHECK_EVERY: u64 = 1_000;

/// The location to probe, and the user whose access is checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Source {
    pub tier: TierId,
    pub prefix: String,
    pub user: Option<TierUser>,
    /// Whether it is to be written to rather than read.
    pub write: bool,
    /// For a survey: the patterns to apply.
    pub survey: Option<Patterns>,
}

/// The state of a probe.
#[derive(Clone)]
enum ProbeState {
    /// The objects and bytes listed so far.
    Listing(u64, u64),
    /// The final reply.
    Ended(Result<TierReply, TierError>),
}

/// A running or finished listing.
struct ProbeListing {
    source: Source,
    seen: watch::Sender<ProbeState>,
    asked: Mutex<Instant>,
}

impl ProbeListing {
    fn is_polled(&self) -> bool {
        lock(&self.asked).elapsed() < IDLE_TIMEOUT
    }
}

/// The listings of a host.
#[derive(Default)]
pub(super) struct Probes {
    looks: Mutex<Vec<Arc<ProbeListing>>>,
    running: Mutex<JoinSet<()>>,
}

impl Probes {
    /// Returns a source's file count, size and version, or the reason why it cannot be used. If the listing takes too
    /// long, returns its progress instead.
    pub async fn probe(&self, stores: &Arc<Stores>, source: Source) -> Result<TierReply, TierError> {
        self.probe_within(REPLY_TIMEOUT, stores, source).await
    }

    async fn probe_within(
        &self,
        limit: Duration,
        stores: &Arc<Stores>,
        source: Source,
    ) -> Result<TierReply, TierError> {
        let look = self.join(stores, source)?;
        let mut seen = look.seen.subscribe();
        let ended = seen.wait_for(|seen| matches!(seen, ProbeState::Ended(_)));
        // On a timeout, reply with the progress.
        let _ = tokio::time::timeout(limit, ended).await;
        let now = look.seen.borrow().clone();
        match now {
            ProbeState::Listing(files, bytes) => {
                let state = TaskState::Running;
                let progress = Progress {
                    version: files,
                    state,
                    files,
                    done_files: 0,
                    bytes,
                    done_bytes: 0,
                    moved_bytes: 0,
                    saved_bytes: 0,
                };
                Ok(TierReply::Progress(progress))
            }
            ProbeState::Ended(answer) => {
                // Drop the result, so that a later probe lists the source again.
                lock(&self.looks).retain(|other| !Arc::ptr_eq(other, &look));
                answer
            }
        }
    }

    /// Returns the listing of a source, starting one if there is none.
    fn join(&self, stores: &Arc<Stores>, source: Source) -> Result<Arc<ProbeListing>, TierError> {
        let mut looks = lock(&self.looks);
        looks.retain(|look| look.is_polled());
        if let Some(look) = looks.iter().find(|look| look.source == source) {
            *lock(&look.asked) = Instant::now();
            return Ok(look.clone());
        }
        if looks.len() >= LISTINGS_MAX {
            return Err(TierError::TooManyTasks { limit: LISTINGS_MAX as u32 });
        }
        let seen = watch::Sender::new(ProbeState::Listing(0, 0));
        let look = Arc::new(ProbeListing { source, seen, asked: Mutex::new(Instant::now()) });
        looks.push(look.clone());
        let mut running = lock(&self.running);
        while running.try_join_next().is_some() {}
        let (stores, begun) = (stores.clone(), look.clone());
        running.spawn(async move {
            let answer = see(&stores, &begun).await;
            begun.seen.send_replace(ProbeState::Ended(answer));
        });
        Ok(look)
    }

    /// Aborts every listing.
    pub async fn shutdown(&self) {
        let mut running = std::mem::take(&mut *lock(&self.running));
        running.shutdown().await;
    }
}

/// Checks access to the source and lists it.
async fn see(stores: &Stores, look: &ProbeListing) -> Result<TierReply, TierError> {
    let Source { tier, prefix, user, write, survey } = &look.source;
    let tier = stores.tier(*tier).await?.as_user(user.as_ref());
    if let Some(user) = user {
        // If the destination is an existing file, check its directory, where it would be replaced or kept.
        let is_object =
            *write && tier.url("").starts_with("file:") && matches!(single(&tier, prefix).await, Ok(Some(_)));
        let place = if is_object { name::split(prefix).0 } else { name::trim(prefix) };
        tier.check_access(user, place, *write).await?;
    }
    let mut pin = Pin::default();
    // An import takes a single object whatever the patterns are, so only a listing applies them.
    let reply = |files, bytes, file, pin: Pin| match survey {
        Some(_) => TierReply::Surveyed { files, bytes, unmatched: Vec::new() },
        None => TierReply::Probed { files, bytes, file, pin: pin.digest() },
    };
    if *write {
        if survey.is_some() {
            tier.try_credentials(name::trim(prefix)).await?;
        }
        return Ok(reply(0, 0, None, pin));
    }
    if let Some(object) = single(&tier, prefix).await? {
        let file = name::split(&object.key).1.to_owned();
        pin.add(&file, object.size_bytes, &object.etag);
        return Ok(reply(1, object.size_bytes, Some(file), pin));
    }
    let url = tier.url(name::trim(prefix));
    let mut tally = survey.as_ref().map(Tally::new).transpose()?;
    let (files, bytes) = list(&tier, &url, look, &mut pin, &mut tally).await?;
    if files == 0 && url.starts_with("s3:") {
        return Err(TierError::Missing { url });
    }
    Ok(tally.map_or_else(|| reply(files, bytes, None, pin), Tally::reply))
}

async fn list(
    tier: &Tier,
    url: &str,
    look: &ProbeListing,
    pin: &mut Pin,
    tally: &mut Option<Tally>,
) -> Result<(u64, u64), TierError> {
    let Source { prefix, user, .. } = &look.source;
    let (mut files, mut bytes) = (0, 0);
    let mut found = tier.list(name::trim(prefix), user.as_ref());
    while let Some(object) = found.next().await {
        let object = object?;
        if let Some(key) = name::below(prefix, &object.key) {
            pin.add(key, object.size_bytes, &object.etag);
            if let Some(tally) = tally {
                tally.add(key, object.size_bytes);
            }
            files += 1;
            bytes += object.size_bytes;
            if files % IDLE_CHECK_EVERY == 0 {
                look.seen.send_replace(ProbeState::Listing(files, bytes));
                if !look.is_polled() {
                    let reason = "the listing was abandoned because the caller stopped polling".to_owned();
                    return Err(TierError::Unavailable { url: url.to_owned(), reason });
                }
            }
        }
    }
    Ok((files, bytes))
}

#[cfg(test)]
#[path = "probe_tests.rs"]
mod tests;
