//! Waits for work on a snapshot that the cluster finishes by itself, which takes as long as a shard is down.

use std::future::pending;
use std::time::Duration;

use anyhow::Context;
use forebay_client::{ClientError, Cluster};
use forebay_types::FsId;
use forebay_wire::map::{HostEntry, HostState};
use tokio::time::{sleep, timeout};

use crate::operations::{Frontend, values};

/// How long a command waits before it says what it waits for.
const NOTICE_AFTER: Duration = Duration::from_secs(5);
/// Timeout for the map that shows which hosts are down.
const MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// `--timeout` expired, which has exit code 7.
#[derive(Debug, thiserror::Error)]
#[error("--timeout expired: {waiting}; the work goes on, and 'forebay events' shows when it has ended")]
pub struct WaitExpired {
    waiting: String,
}

#[derive(clap::Args, Default)]
pub(super) struct Wait {
    /// Exit with code 7 after waiting this many seconds for the metadata shards. The work goes on.
    #[arg(long, value_name = "SECONDS", value_parser = values::seconds)]
    timeout: Option<u64>,
}

impl Wait {
    /// Limits a check that precedes the work.
    pub(super) async fn limit_check<T, E: Into<anyhow::Error>>(
        &self,
        check: impl Future<Output = Result<T, E>>,
    ) -> anyhow::Result<T> {
        self.limit("nothing has begun", check).await?.map_err(Into::into)
    }

    /// Limits the request that begins the work.
    pub(super) async fn limit_start<T>(
        &self,
        start: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        self.limit("the work may still begin, which 'forebay events' would show", start).await?
    }

    /// Even a short timeout leaves a request some seconds.
    async fn limit<T>(&self, state: &str, request: impl Future<Output = T>) -> Result<T, ClientError> {
        let limit = self.timeout.map_or(Duration::MAX, Duration::from_secs).max(NOTICE_AFTER);
        timeout(limit, request).await.map_err(|_| ClientError::TimedOut {
            timeout_ms: limit.as_millis() as u64,
            reason: format!("the cluster does not reply (see 'forebay status'); {state}"),
        })
    }

    /// Awaits the end of work that the cluster has accepted. `what` names it, as in "the restore of filesystem 'a'".
    pub(super) async fn until_done(
        &self,
        cluster: &Cluster,
        what: &str,
        done: impl Future<Output = Result<(), ClientError>>,
        frontend: &dyn Frontend,
    ) -> anyhow::Result<()> {
        let limit = self.timeout.map_or(Duration::MAX, Duration::from_secs);
        match timeout(limit, with_notice(cluster, what, None, done, frontend)).await {
            Ok(ended) => ended.with_context(|| format!("{what} has begun and goes on, but its state is unknown")),
            Err(_) => Err(WaitExpired { waiting: waiting_text(cluster, what, None).await }.into()),
        }
    }
}

/// Awaits `work`, and says what it waits for if that takes long. The work also needs the nodes of `flushed` to flush.
pub(super) async fn with_notice<T>(
    cluster: &Cluster,
    what: &str,
    flushed: Option<FsId>,
    work: impl Future<Output = T>,
    frontend: &dyn Frontend,
) -> T {
    let notice = async {
        sleep(NOTICE_AFTER).await;
        let waiting = waiting_text(cluster, what, flushed).await;
        frontend.notice(&format!("{waiting}; the work goes on if you interrupt this command"));
        pending::<T>().await
    };
    tokio::select! {
        result = work => result,
        result = notice => result,
    }
}

async fn waiting_text(cluster: &Cluster, what: &str, flushed: Option<FsId>) -> String {
    let ask = async {
        let silent: Option<Vec<String>> = match flushed {
            Some(fs) => Some(cluster.mounts(fs).await.into_iter().flatten().filter(|it| it.2).map(|it| it.1).collect()),
            None => None,
        };
        cluster.current_map().await.map(|map| describe(&map.hosts, silent.as_deref()))
    };
    let cause = match timeout(MAP_TIMEOUT, ask).await {
        Ok(Ok(cause)) => cause,
        Ok(Err(_)) | Err(_) => "the metadata shards (the cluster does not reply; see 'forebay status')".to_owned(),
    };
    format!("{what} is waiting for {cause}")
}

/// `silent` has the silent nodes, if the work waits for nodes. A node counts as silent only once its leases have expired.
fn describe(hosts: &[HostEntry], silent: Option<&[String]>) -> String {
    let down: Vec<&str> =
        hosts.iter().filter(|host| host.state == HostState::Down).map(|host| host.name.as_str()).collect();
    match silent {
        Some(nodes @ [_, ..]) => format!("the nodes to store their writes (silent nodes: {})", nodes.join(", ")),
        _ if !down.is_empty() => {
            format!("the metadata shards (hosts that are down: {}; see 'forebay status')", down.join(", "))
        }
        Some(_) => "the nodes to store their writes (all hosts are up)".to_owned(),
        None => "the metadata shards (all hosts are up)".to_owned(),
    }
}

#[cfg(test)]
#[path = "wait_tests.rs"]
mod tests;
