//! Has the storage hosts try a store, and shows what they found. They, not this program, must be able to reach it.

use std::time::Duration;

use anyhow::{Context, bail};
use forebay_client::{ClientError, Cluster};
use forebay_net::call_tier;
use forebay_types::TierId;
use forebay_wire::map::HostState;
use forebay_wire::store::{StoreOption, StoreReport, StoreRequest, Trial};
use forebay_wire::tier::{TierReply, TierRequest};
use serde_json::{Map, Value, json};
use tokio::task::JoinSet;

use crate::output::table;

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
        let (peer, name) = (cluster.peer(&host.address), host.name.clone());
        let request = TierRequest::Store(Box::new(request(at == 0)));
        calls.spawn(async move {
            let report = match call_tier(&peer, &request, CALL_TIMEOUT).await {
                Ok(TierReply::Tried(report)) => Ok(report),
                Ok(TierReply::Error(error)) => Err(ClientError::Tier(error)),
                Ok(_) => Err(ClientError::UnexpectedReply { what: "a trial of a store" }),
                Err(error) => Err(error.into()),
            };
            (at, (name, report))
        });
    }
    let mut answers = calls.join_all().await;
    answers.sort_by_key(|(at, _)| *at);
    Ok(answers.into_iter().map(|(_, answer)| answer).collect())
}

/// Tries settings on every live host; the first also writes. Fails if the store is unusable from any of them.
pub async fn run(
    cluster: &Cluster,
    url: &str,
    tier: Option<TierId>,
    options: &[StoreOption],
) -> anyhow::Result<StoreReport> {
    let request = |write| StoreRequest::Try { url: url.to_owned(), tier, options: options.to_vec(), write };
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

/// Adds the report to the JSON object of a command.
pub fn add_json(value: &mut Value, report: &StoreReport) {
    let works = |trial: &Trial| json!({ "ok": trial.problem.is_none(), "problem": trial.problem });
    let object =
        |trials: &[Trial]| trials.iter().map(|trial| (trial.name.clone(), works(trial))).collect::<Map<_, _>>();
    value["endpoints"] = object(&report.endpoints).into();
    value["supports"] = object(&report.features).into();
}

/// Returns a heading and, below it, the report as a table.
pub fn text(heading: String, report: &StoreReport) -> String {
    let row = |name: String, trial: &Trial, (good, bad): (&str, &str)| {
        vec![name, trial.problem.as_ref().map_or_else(|| good.to_owned(), |problem| format!("{bad}: {problem}"))]
    };
    let endpoints = report.endpoints.iter().map(|trial| row(trial.name.clone(), trial, ("up", "DOWN")));
    let features = report.features.iter().map(|trial| row(trial.name.replace('_', " "), trial, ("yes", "NO")));
    let rows: Vec<_> = endpoints.chain(features).collect();
    let heading = forebay_program::console::printable(&heading);
    if rows.is_empty() { heading } else { format!("{heading}\n{}", table(&rows)) }
}
