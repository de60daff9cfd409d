//! Creates, lists, refreshes and removes links, through the stager.

use std::time::Instant;

use clap::Args;
use forebay_control::dataset::{DatasetRequest, LinkState, LinkStatus};
use forebay_control::stager::Refusal;
use forebay_program::console::printable;
use schemars::JsonSchema;
use serde::Serialize;

use super::dataset::{POLL, call};
use crate::operations::{Connection, Operation, Refused, values};

/// Make a read-only directory that follows a source. Without arguments, list your links.
#[derive(Args)]
pub struct Link {
    /// The source, as in s3://bucket/prefix/ or file:///dir/.
    #[arg(requires = "path")]
    url: Option<String>,
    /// The directory, which must be new or empty.
    path: Option<String>,
    /// List the source again at this interval, as in 1h. Without it, only on request.
    #[arg(long, value_name = "DURATION", value_parser = values::duration, requires = "url")]
    refresh: Option<u64>,
    /// Show only files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', requires = "url")]
    include: Vec<String>,
    /// Leave out files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', requires = "url")]
    exclude: Vec<String>,
    /// Refresh this link now.
    #[arg(long, value_name = "PATH", conflicts_with = "url")]
    now: Option<String>,
    /// Remove this link with its directory. The source stays.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["url", "now"])]
    remove: Option<String>,
    /// Exit with code 7 after this many seconds. The work goes on.
    #[arg(long, value_name = "SECONDS", value_parser = values::seconds)]
    timeout: Option<u64>,
}

/// The links that a request concerned.
#[derive(Serialize, JsonSchema)]
pub struct Links {
    pub links: Vec<LinkStatus>,
}

impl Link {
    /// Whether it removes a link.
    pub fn removes(&self) -> bool {
        self.remove.is_some()
    }

    fn request(&self) -> anyhow::Result<(DatasetRequest, Option<String>)> {
        let given = self.path.as_ref().or(self.now.as_ref()).or(self.remove.as_ref());
        let Some(given) = given else { return Ok((DatasetRequest::List { target: None }, None)) };
        let path = std::path::absolute(given)?.components().collect::<std::path::PathBuf>().display().to_string();
        let (include, exclude, target) = (self.include.clone(), self.exclude.clone(), Some(path.clone()));
        let request = match self.url.clone() {
            Some(uri) => DatasetRequest::Link { uri, path, include, exclude, refresh_s: self.refresh },
            None if self.removes() => DatasetRequest::Unlink { path },
            None => DatasetRequest::Refresh { path },
        };
        Ok((request, target))
    }

    /// Sends the request, and waits until the link has followed it as far as it can.
    pub fn send(&self, connection: &Connection) -> anyhow::Result<Links> {
        let ((request, target), stager, started) = (self.request()?, connection.stager()?, Instant::now());
        let mut links = call(&stager, request).map_err(Refused)?.links;
        let Some(path) = target else { return Ok(Links { links }) };
        let (bar, uid) = (connection.frontend.progress_bar(), stager.uid());
        let refusal = loop {
            links.retain(|link| self.url.is_none() || link.uid == uid);
            let is_busy =
                |it: &&LinkStatus| matches!(it.state, LinkState::Listing | LinkState::Updating | LinkState::Removing);
            let Some(busy) = links.iter().find(is_busy) else {
                let problem =
                    links.iter().filter(|it| it.state == LinkState::Failed).find_map(|it| it.problem.as_ref());
                break problem.map(forebay_control::client::refusal_of);
            };
            if self.timeout.is_some_and(|seconds| started.elapsed().as_secs() >= seconds) {
                let text = format!("the work on {path} goes on; see: forebay link");
                break Some(Refusal { exit_code: 7, code: forebay_control::stager::GOES_ON.into(), text });
            }
            bar.set_message(busy.problem.as_ref().map_or_else(|| state(busy), |problem| printable(&problem.text)));
            // The stager reports the state of a link only when asked.
            std::thread::sleep(POLL);
            links = call(&stager, DatasetRequest::List { target: Some(path.clone()) }).map_err(Refused)?.links;
        };
        bar.finish_and_clear();
        refusal.map_or(Ok(Links { links }), |refusal| Err(Refused(refusal).into()))
    }
}

impl Operation for Link {
    type Reply = Links;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        self.send(connection)
    }
}

/// The word for the state of a link.
pub fn state(link: &LinkStatus) -> String {
    serde_json::json!(link.state).as_str().unwrap_or_default().to_owned()
}
