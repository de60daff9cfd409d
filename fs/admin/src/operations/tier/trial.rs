//! Has the storage hosts try a store. They, not this program, must be able to reach it.

use std::time::Duration;

use anyhow::{Context, bail};
use forebay_client::{ClientError, Cluster};
use forebay_net::call_tier;
use forebay_types::TierId;
use forebay_wire::map::HostState;
use forebay_wire::store::{StoreOption, StoreReport, StoreRequest, Trial};
use forebay_wire::tier::{IdentityStep, TierReply, TierRequest};
use tokio::task::JoinSet;

use crate::replies::tiers as replies;

/// Longer than a host's own limits for a trial.
const CALL_TIMEOUT: Duration = Duration::from_secs(70);

/// A host's name and reply.
pub type Answer = (String, Result<StoreReport, ClientError>);

/// Sends a request to every live host, and returns the replies in the order of the map. `request` learns whether the
/// host is the first.
pub async fn ask_hosts(cluster: &Cluster, request: impl Fn(bool) -> StoreRequest) -> anyhow::Result<Vec<Answer>> {
    let map = cluster.current_map().await?;
    let mut calls = JoinSet::new();
    for (at, host) in map.hosts.iter().filter(|host| host.state == HostState::Up).enumerate() {
        let (cluster, host, request) = (cluster.clone(), host.clone(), request(at == 0));
        calls.spawn(async move { (at, (host.name, ask(&cluster, &host.address, request).await)) });
    }
    let mut answers = calls.join_all().await;
    answers.sort_by_key(|(at, _)| *at);
    Ok(answers.into_iter().map(|(_, answer)| answer).collect())
}

async fn ask(cluster: &Cluster, address: &str, request: StoreRequest) -> Result<StoreReport, ClientError> {
    match call_tier(&cluster.peer(address), &TierRequest::Store(Box::new(request)), CALL_TIMEOUT).await? {
        TierReply::Tried(report) => Ok(report),
        TierReply::Error(error) => Err(ClientError::Tier(error)),
        _ => Err(ClientError::UnexpectedReply { what: "a trial of a store" }),
    }
}

/// Has one host create the directory of a new tier. [`run`] then shows whether the other hosts share it.
pub async fn create_directory(cluster: &Cluster, url: &str) -> anyhow::Result<()> {
    let map = cluster.current_map().await?;
    for host in map.hosts.iter().filter(|host| host.state == HostState::Up) {
        let request = StoreRequest::Try { url: url.to_owned(), tier: None, options: Vec::new(), write: true };
        match ask(cluster, &host.address, request).await {
            Err(ClientError::Net(error)) if error.is_transient() => {}
            reply => return reply.map(drop).with_context(|| format!("host {}", host.name)),
        }
    }
    bail!("no storage host responds")
}

/// Has one host write a tier's identity. [`run`] then shows whether every host finds it.
pub async fn write_identity(cluster: &Cluster, tier: TierId, step: IdentityStep) -> anyhow::Result<()> {
    let map = cluster.current_map().await?;
    for host in map.hosts.iter().filter(|host| host.state == HostState::Up) {
        match call_tier(&cluster.peer(&host.address), &TierRequest::Identity { tier, step }, CALL_TIMEOUT).await {
            Ok(TierReply::Error(error)) => return Err(ClientError::Tier(error).into()),
            Ok(_) => break,
            Err(_) => {}
        }
    }
    Ok(())
}

/// Tries settings on every live host; the first also writes to an object store. Fails if any of them cannot use it.
pub async fn run(
    cluster: &Cluster,
    url: &str,
    tier: Option<TierId>,
    options: &[StoreOption],
) -> anyhow::Result<StoreReport> {
    let writes = !url.starts_with("file:");
    let request =
        |first| StoreRequest::Try { url: url.to_owned(), tier, options: options.to_vec(), write: first && writes };
    let mut merged: Option<StoreReport> = None;
    for (host, report) in ask_hosts(cluster, request).await? {
        // A host that has just died is not yet marked down.
        if matches!(&report, Err(ClientError::Net(error)) if error.is_transient()) {
            continue;
        }
        let report = report.with_context(|| format!("host {host}"))?;
        match &mut merged {
            None => merged = Some(report),
            Some(merged) => {
                merge(&mut merged.endpoints, &report.endpoints, &host);
                merge(&mut merged.features, &report.features, &host);
            }
        }
    }
    let Some(report) = merged else { bail!("no storage host responds") };
    Ok(report)
}

/// Adds the problems that only a later host has.
fn merge(known: &mut [Trial], others: &[Trial], host: &str) {
    for trial in known.iter_mut().filter(|trial| trial.problem.is_none()) {
        let other = others.iter().find(|other| other.name == trial.name);
        trial.problem = other.and_then(|other| other.problem.as_ref()).map(|text| format!("on host {host}: {text}"));
    }
}

/// The reply of a command that has tried a tier.
pub fn reply(id: TierId, name: &str, url: &str, report: &StoreReport) -> replies::TriedTier {
    let works = |trial: &Trial| replies::Trial { ok: trial.problem.is_none(), problem: trial.problem.clone() };
    let by_name = |trials: &[Trial]| trials.iter().map(|trial| (trial.name.clone(), works(trial))).collect();
    let (endpoints, supports) = (by_name(&report.endpoints), by_name(&report.features));
    replies::TriedTier {
        id: id.0,
        name: name.into(),
        url: url.into(),
        endpoints,
        supports,
        warning: None,
        report: report.clone(),
    }
}
