//! Probes a source before it is imported.
//!
//! A source's version is a digest of its whole listing, which takes minutes for a bucket with millions of objects. A
//! probe therefore replies within seconds with its progress, and the caller polls. Each poll joins the listing in
//! progress. A listing that is no longer polled stops by itself.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use forebay_tier::import::Selection;
use forebay_tier::name;
use forebay_types::TierId;
use forebay_wire::tier::{Progress, TaskState, TierError, TierReply, TierUser};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::lock;
use super::scan::{self, Contents, Filter, Request};
use super::stores::Stores;
use crate::{checkpoint, identity, tier_check};

/// Maximum time to reply. Callers time out after 5 s.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a listing continues, or its result is kept, after the last poll.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of concurrent listings.
const LISTINGS_MAX: usize = 64;
/// Entries examined between checks that the caller is still polling.
const IDLE_CHECK_EVERY: u64 = 100;

/// The location to probe, and the user whose access is checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Source {
    pub tier: TierId,
    pub prefix: String,
    pub user: Option<TierUser>,
    /// Whether it is to be written to rather than read.
    pub write: bool,
    /// For a survey: the patterns to apply.
    pub survey: Option<Filter>,
    /// Whether the generations of a checkpoint are listed.
    pub generations: bool,
}

impl Source {
    /// A location that is probed without patterns.
    pub fn plain(tier: TierId, prefix: String, user: Option<TierUser>, write: bool) -> Self {
        Self { tier, prefix, user, write, survey: None, generations: false }
    }
}

/// The state of a probe.
#[derive(Clone)]
enum ProbeState {
    /// The entries examined so far.
    Listing(u64),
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
pub(crate) struct Probes {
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
            ProbeState::Listing(files) => {
                let state = TaskState::Running;
                let progress = Progress {
                    version: files,
                    state,
                    files,
                    done_files: 0,
                    bytes: 0,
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
        let seen = watch::Sender::new(ProbeState::Listing(0));
        let look = Arc::new(ProbeListing { source, seen, asked: Mutex::new(Instant::now()) });
        looks.push(look.clone());
        let mut running = lock(&self.running);
        while running.try_join_next().is_some() {}
        let (stores, begun) = (stores.clone(), look.clone());
        running.spawn(async move {
            let answer = match crate::contained(see(&stores, &begun)).await {
                Err(error) => Err(tier_check::explain(&stores, |tier| tier.id == begun.source.tier, error).await),
                found => found,
            };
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

/// Checks access to the source and lists it, or checks access to the destination.
async fn see(stores: &Arc<Stores>, look: &ProbeListing) -> Result<TierReply, TierError> {
    let Source { tier, prefix, user, write, survey, generations } = &look.source;
    let (tier, filter) = (stores.tier(*tier).await?.as_user(user.as_ref()), survey.clone().unwrap_or_default());
    let reply = if survey.is_some() { Contents::surveyed } else { Contents::probed };
    if *write {
        Selection::parse(&filter.include, &filter.exclude)?;
        if let Some(user) = user {
            // If the destination is an existing file, check its directory, where it would be replaced or kept.
            let is_object = !tier.is_object_store() && matches!(scan::single(&tier, prefix).await, Ok(Some(_)));
            let place = if is_object { name::split(prefix).0 } else { name::trim(prefix) };
            tier.check_access(user, place, true).await?;
        }
        if survey.is_some() {
            tier.try_credentials(name::trim(prefix)).await?;
        }
        return Ok(reply(Contents::default()));
    }
    let examined = AtomicU64::new(0);
    let step = || {
        let entries = examined.fetch_add(1, Ordering::Relaxed) + 1;
        if entries.is_multiple_of(IDLE_CHECK_EVERY) {
            look.seen.send_replace(ProbeState::Listing(entries));
            if !look.is_polled() {
                let reason = "the listing was abandoned because the caller stopped polling".to_owned();
                return Err(TierError::Unavailable { url: tier.url(name::trim(prefix)), reason });
            }
        }
        Ok(())
    };
    let (user, needs_data) = (user.as_ref(), survey.is_some());
    identity::need_mounted(stores, look.source.tier).await?;
    if *generations {
        return checkpoint::list(&tier, prefix, user, &step).await.map(TierReply::Generations);
    }
    let request = Request { tier: &tier, user, filter: &filter, queue: None, needs_data, step: &step };
    scan::run(request, prefix).await.map(reply)
}

#[cfg(test)]
#[path = "probe_tests.rs"]
mod tests;
