//! The replies that the daemon builds itself.

use axum::Json;
use axum::response::{IntoResponse, Response};
use forebay_client::Cluster;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use tokio::sync::watch;

use super::input::Input;
use super::problem::Problem;
use super::route::View;
use crate::activity::{self, GroupBy, Usage};
use crate::alerts::{self, Alert};
use crate::events::{self, Event, Filter};
use crate::monitor::{History, Observed};
use crate::status::Status;

/// How long a request waits for the current policy.
const POLICY_TIME: std::time::Duration = std::time::Duration::from_secs(2);

/// The active alerts.
#[derive(Serialize, JsonSchema)]
struct Alerts {
    /// The most severe first.
    alerts: Vec<Alert>,
}

/// A part of the event log.
#[derive(Serialize, JsonSchema)]
struct Events {
    /// The oldest first.
    events: Vec<Event>,
}

/// The I/O of the last 5 minutes.
#[derive(Serialize, JsonSchema)]
struct JobIo {
    /// The busiest first.
    jobs: Vec<Usage>,
    /// Whether hosts left out their oldest rows.
    truncated: bool,
    /// The hosts that did not reply.
    silent_hosts: Vec<String>,
}

/// Returns the schema of a view's reply.
pub fn schema(view: View, generator: &mut SchemaGenerator) -> Schema {
    match view {
        View::Status => generator.subschema_for::<Status>(),
        View::Alerts => generator.subschema_for::<Alerts>(),
        View::Events => generator.subschema_for::<Events>(),
        View::History => generator.subschema_for::<History>(),
        View::Organizations => generator.subschema_for::<Vec<crate::replies::access::Organization>>(),
        View::JobIo => generator.subschema_for::<JobIo>(),
    }
}

/// Builds a view's reply. For the token of an `organization`, `cluster` has its credential.
pub async fn show(
    view: View,
    input: &Input,
    (cluster, organization): (&Cluster, Option<u32>),
    observed: watch::Receiver<Observed>,
) -> Result<Response, Problem> {
    Ok(match view {
        View::Status => Json(latest(observed).await?).into_response(),
        View::Alerts => Json(Alerts { alerts: alerts::evaluate(&latest(observed).await?) }).into_response(),
        View::Events => Json(Events { events: newest_events(input, cluster).await? }).into_response(),
        View::History => {
            let history = observed.borrow().history.after(input.number("since_ms")?.unwrap_or(0));
            Json(history).into_response()
        }
        View::Organizations => {
            let current = async {
                cluster.current_map().await?;
                cluster.access_policy().await
            };
            // While the cluster is down, the last policy is shown.
            let _ = tokio::time::timeout(POLICY_TIME, current).await;
            let list =
                crate::organizations::list(&cluster.known_access_policy(), &latest(observed).await?, organization);
            Json(list).into_response()
        }
        View::JobIo => {
            let sample = activity::fetch(cluster).await.map_err(|error| Problem::unavailable(error.to_string()))?;
            let grouped = tokio::task::spawn_blocking(move || JobIo {
                jobs: activity::group(&sample, GroupBy::Job),
                truncated: sample.truncated,
                silent_hosts: sample.silent_hosts,
            });
            Json(grouped.await.map_err(|error| Problem::internal(error.to_string()))?).into_response()
        }
    })
}

/// Returns the latest sample, and waits for the first one.
async fn latest(mut observed: watch::Receiver<Observed>) -> Result<Status, Problem> {
    let status =
        observed.wait_for(|observed| observed.status.is_some()).await.ok().and_then(|seen| seen.status.clone());
    let status = status.ok_or_else(|| Problem::unavailable("the daemon is stopping"))?;
    Ok(Status { age_ms: crate::monitor::now_ms().saturating_sub(status.time_ms), ..status })
}

async fn newest_events(input: &Input, cluster: &Cluster) -> Result<Vec<Event>, Problem> {
    let limit = input.number("limit")?.unwrap_or(100);
    if !(1..=1_000).contains(&limit) {
        return Err(Problem::invalid("field 'limit' must be from 1 to 1000"));
    }
    let category = input.text("category").map(str::parse::<events::Category>).transpose().map_err(Problem::invalid)?;
    let filter = Filter {
        categories: category.into_iter().collect(),
        severity: input.text("severity").map(str::parse::<events::Severity>).transpose().map_err(Problem::invalid)?,
        since_s: input.number("since_ms")?.map(|ms| (ms / 1_000) as i64),
        after: input.number("after")?,
        limit: limit as usize,
    };
    events::list(cluster, &filter).await.map_err(|error| Problem::unavailable(error.to_string()))
}
