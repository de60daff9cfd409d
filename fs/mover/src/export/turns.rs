//! Makes exports take turns, so that no marker stands beside the files of two.
//!
//! An export notes its claim on its own host, and then asks all other hosts for a claim that collides with it. Of two
//! exports, at least one therefore finds the other. It withdraws its claim, and tries again later. A claim ends with
//! its task, by when the task's shares have stopped.
//!
//! An export does not wait for a silent host that is down. That host has been out of contact for the length of a
//! [lease](crate::lease), so its exports start again from the beginning.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use forebay_net::call_tier;
use forebay_wire::map::HostState;
use forebay_wire::tier::{ExportClaim, TaskState, TierError, TierReply, TierRequest};
use futures::future::join_all;

use crate::task::{Task, Work};
use crate::{lock, spread};

/// How long a host has to reply.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// The same for a host that is down. It may be running, and only cut off from the cluster's leader.
const ASK_DOWN_WITHIN: Duration = Duration::from_millis(500);
/// The least time between attempts. Up to 255 times [`JITTER`] is added.
const RETRY_AFTER: Duration = Duration::from_millis(100);
const JITTER: Duration = Duration::from_millis(4);

/// The claims of a host's exports.
#[derive(Default)]
pub(crate) struct Claims(Mutex<Vec<(Arc<Task>, ExportClaim)>>);

impl Claims {
    /// Whether an export with this claim must wait for one on this host.
    pub fn collide_with(&self, claim: &ExportClaim) -> bool {
        any_collides(&mut lock(&self.0), claim)
    }

    /// Notes claims, unless one of them collides with another export's. Returns whether they were noted.
    fn add(&self, task: &Arc<Task>, claims: &[ExportClaim]) -> bool {
        let mut all = lock(&self.0);
        let is_free = !claims.iter().any(|claim| any_collides(&mut all, claim));
        if is_free {
            all.extend(claims.iter().map(|claim| (task.clone(), claim.clone())));
        }
        is_free
    }

    fn withdraw(&self, task: &Arc<Task>, claims: &[ExportClaim]) {
        lock(&self.0).retain(|(owner, own)| !Arc::ptr_eq(owner, task) || !claims.contains(own));
    }
}

fn any_collides(all: &mut Vec<(Arc<Task>, ExportClaim)>, claim: &ExportClaim) -> bool {
    all.retain(|(task, _)| matches!(task.progress().state, TaskState::Running | TaskState::Retrying(_)));
    all.iter().any(|(_, other)| collide(claim, other))
}

fn collide(a: &ExportClaim, b: &ExportClaim) -> bool {
    let is_within = |inner: &str, outer: &str| {
        inner.strip_prefix(outer.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    (a.overwrites || b.overwrites)
        && !(a.is_job_output && b.is_job_output)
        && (is_within(&a.url, &b.url) || is_within(&b.url, &a.url))
}

/// The second claim of an export to a store that cannot keep two writers from creating one key. It collides with every
/// such claim at, above or below `url`, and with no first claim.
pub(super) fn to_create(url: &str) -> ExportClaim {
    ExportClaim { url: format!("new objects in {url}"), overwrites: true, is_job_output: false }
}

/// Waits until the task has a claim for each path to `url`. With `reports_wait`, its progress shows meanwhile that another
/// export has the place. The stager's tasks do not show that, because it would count a long wait as a failure of the store.
pub(super) async fn wait(
    work: &Work,
    url: &str,
    wanted: Vec<ExportClaim>,
    reports_wait: bool,
) -> Result<(), TierError> {
    let (claims, mut _retrying) = (&work.stores.export_claims, None);
    if let Some(lease) = &work.task.lease {
        lease.require_contact();
    }
    loop {
        let mut is_free = Ok(claims.add(&work.task, &wanted));
        for claim in &wanted {
            if matches!(is_free, Ok(true)) {
                is_free = is_free_elsewhere(work, claim).await;
            }
        }
        let reason = match is_free {
            Ok(true) => return Ok(()),
            Ok(false) => {
                // The other export's URL may name files that this user cannot see.
                let holder = "another export there, above it or below it: waiting for that to end".to_owned();
                reports_wait.then(|| TierError::Held { path: url.to_owned(), holder })
            }
            Err(error) => Some(error),
        };
        claims.withdraw(&work.task, &wanted);
        _retrying = reason.map(|reason| work.task.retrying(reason));
        // No host reports the end of a claim. The delay is random, so that two exports do not keep finding each other.
        tokio::time::sleep(RETRY_AFTER + JITTER * spread::new_id()?.0[0].into()).await;
    }
}

/// Whether no other host has a colliding claim. Fails if one that is up does not reply.
async fn is_free_elsewhere(work: &Work, claim: &ExportClaim) -> Result<bool, TierError> {
    let stores = &work.stores;
    // An older map may lack a host that has joined or returned.
    stores.refresh_map().await?;
    let map = stores.map().await?;
    let others = map.hosts.iter().filter(|it| !it.is_lost() && Some(&it.name) != stores.host_name.as_ref());
    let (request, mut asking) = (&TierRequest::FindExport(claim.clone()), Vec::new());
    for host in others {
        let peer = stores.cluster().peer(&host.address);
        let timeout = if host.state == HostState::Up { ASK_WITHIN } else { ASK_DOWN_WITHIN };
        asking.push(async move { (host, call_tier(&peer, request, timeout).await) });
    }
    let mut is_free = Ok(true);
    for (host, reply) in join_all(asking).await {
        match reply {
            Ok(TierReply::ExportFound(true)) => return Ok(false),
            Ok(TierReply::ExportFound(false)) => {}
            _ if host.state == HostState::Down => {}
            _ => {
                let reason = format!("it must confirm that it is not exporting to {}", claim.url);
                is_free = Err(TierError::Unavailable { url: format!("storage host {}", host.name), reason });
            }
        }
    }
    is_free
}

#[cfg(test)]
#[path = "turns_tests.rs"]
mod tests;
