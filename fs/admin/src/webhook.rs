//! Follows the event log and posts each event to a URL: in order, and at least once.
//!
//! The URL often contains a secret, so no message of this module includes it.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use forebay_client::{ClientError, Cluster};
use forebay_program::draft::Draft;
use forebay_types::Backoff;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::events::{self, Category, Event, Filter, Severity};

/// Interval between reads of the log.
const POLL: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::from_millis(2_000, 60_000);
/// The receiver is told when the log cannot be reached for this long. An election takes far less.
const OUTAGE: Duration = Duration::from_secs(30);
/// Timeout of one POST.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why events cannot be delivered.
#[derive(Debug, thiserror::Error)]
pub enum WebhookError {
    /// The URL is invalid.
    #[error("[admin] webhook is not an HTTP URL: write it as in \"https://chat.example.org/hook\"")]
    Url,
    /// The file with the URL cannot be used.
    #[error("[admin] webhook: {}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause and the remedy.
        reason: String,
    },
    /// The receiver cannot be reached, or has refused an event.
    #[error("cannot post to the webhook: {0}; check the receiver and [admin] webhook")]
    Post(String),
    /// The system has no usable CA certificates.
    #[error("cannot set up TLS for [admin] webhook; install the package ca-certificates")]
    Tls(#[source] reqwest::Error),
    /// The cursor file cannot be used.
    #[error("cannot use the webhook's cursor file {}: {reason}; repair or remove it", path.display())]
    Cursor {
        /// The file.
        path: PathBuf,
        reason: io::Error,
    },
    /// The log cannot be read.
    #[error("cannot read the event log: {0}")]
    Log(#[from] ClientError),
}

/// The last event that was delivered. The cluster's id tells a new cluster's log from the old one.
#[derive(Serialize, Deserialize)]
struct Cursor {
    cluster: String,
    sequence: u64,
}

/// The body of a POST.
#[derive(Serialize)]
struct Message<'a> {
    cluster: &'a str,
    /// Number of events before this one that left the log before they were delivered.
    missed: u64,
    #[serde(flatten)]
    event: &'a Event,
}

/// A receiver of events, and the file that records how many it has got.
pub struct Webhook {
    client: reqwest::Client,
    url: reqwest::Url,
    cursor_file: PathBuf,
    failure: watch::Sender<Option<String>>,
}

impl Webhook {
    /// Checks `url`. Without a cursor file, delivery begins at the oldest event in the log.
    pub fn new(url: &str, cursor_file: impl Into<PathBuf>) -> Result<Self, WebhookError> {
        let url = reqwest::Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or(WebhookError::Url)?;
        // A redirect could turn the POST into a GET without the event. Only the configured host may see the URL.
        let client = reqwest::Client::builder().timeout(TIMEOUT).redirect(reqwest::redirect::Policy::none()).no_proxy();
        let client = if url.scheme() == "http" { client.tls_certs_only([]) } else { client };
        Ok(Self {
            client: client.build().map_err(WebhookError::Tls)?,
            url,
            cursor_file: cursor_file.into(),
            failure: watch::Sender::default(),
        })
    }

    /// Like [`Self::new`], with the URL in a file that other users cannot read.
    pub fn from_file(path: &Path, cursor_file: impl Into<PathBuf>) -> Result<Self, WebhookError> {
        let refused = |reason: String| WebhookError::File { path: path.into(), reason };
        match Self::new(&read_url(path).map_err(refused)?, cursor_file) {
            Err(WebhookError::Url) => Err(refused("it has no HTTP URL; write the URL alone, as UTF-8".into())),
            other => other,
        }
    }

    /// Returns why deliveries fail, once they have done so for as long as a restart of the receiver may take.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// Delivers events until the future is dropped. Failures are logged, and retried with growing pauses.
    pub async fn run(self, cluster: Cluster) {
        self.run_with(cluster, OUTAGE).await;
    }

    /// Like [`Self::run`]. A cluster that is down logs nothing, so after `outage` the receiver is told directly.
    pub async fn run_with(self, cluster: Cluster, outage: Duration) {
        let (mut backoff, mut reached, mut is_told, mut name) = (BACKOFF, Instant::now(), false, String::new());
        let mut failing_since = None;
        loop {
            let delivered = self.deliver(&cluster).await;
            let news = match &delivered {
                Err(WebhookError::Log(
                    error @ (ClientError::NoHost { .. } | ClientError::TimedOut { .. } | ClientError::Net(_)),
                )) => (!is_told && reached.elapsed() >= outage).then(|| {
                    (Severity::Critical, format!("the cluster does not respond: {error}; see 'forebay status'"))
                }),
                _ => {
                    name = cluster.map().await.map_or(name, |map| map.name.clone());
                    reached = Instant::now();
                    is_told.then(|| (Severity::Info, "the cluster responds again".to_owned()))
                }
            };
            if let Some((severity, text)) = news {
                let (time_s, actor) = (forebay_client::wall_clock().secs, "monitor".to_owned());
                let event = &Event { sequence: 0, time_s, category: Category::Cluster, severity, actor, text };
                is_told ^= self.post(&Message { cluster: &name, missed: 0, event }).await.is_ok();
            }
            // A cluster that is down has an alert of its own.
            let failure = delivered.as_ref().err().filter(|error| !matches!(error, WebhookError::Log(_)));
            failing_since = failure.and(failing_since.or_else(|| Some(Instant::now())));
            let is_lasting = failing_since.is_some_and(|since| since.elapsed() >= outage);
            self.failure.send_replace(failure.filter(|_| is_lasting).map(ToString::to_string));
            let mut pause = POLL;
            match delivered {
                Ok(()) => backoff = BACKOFF,
                Err(error) => {
                    pause = backoff.failed();
                    tracing::warn!(retry_in_s = pause.as_secs(), "{error}");
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Posts all events after the cursor. Stops at the first failure.
    pub async fn deliver(&self, cluster: &Cluster) -> Result<(), WebhookError> {
        let map = cluster.map().await?;
        let id = map.cluster.to_string();
        let unusable = |reason| WebhookError::Cursor { path: self.cursor_file.clone(), reason };
        let stored = read_cursor(&self.cursor_file).map_err(unusable)?;
        let mut delivered = stored.filter(|cursor| cursor.cluster == id).map_or(0, |cursor| cursor.sequence);
        loop {
            let events = events::list(cluster, &Filter { after: Some(delivered), ..Filter::default() }).await?;
            if events.is_empty() {
                return Ok(());
            }
            for event in &events {
                let missed = event.sequence.saturating_sub(delivered + 1);
                self.post(&Message { cluster: &map.name, missed, event }).await?;
                delivered = event.sequence;
                let (path, cursor) = (self.cursor_file.clone(), Cursor { cluster: id.clone(), sequence: delivered });
                let written = tokio::task::spawn_blocking(move || write_cursor(&path, &cursor)).await;
                written.unwrap_or_else(|error| Err(error.into())).map_err(unusable)?;
            }
        }
    }

    async fn post(&self, message: &Message<'_>) -> Result<(), WebhookError> {
        let body = serde_json::to_vec(message).map_err(|error| WebhookError::Post(error.to_string()))?;
        let request = self.client.post(self.url.clone()).header("content-type", "application/json").body(body);
        match request.send().await.map_err(post_error)?.status() {
            status if status.is_success() => Ok(()),
            status => Err(WebhookError::Post(format!("it answered event {} with {status}", message.event.sequence))),
        }
    }
}

/// Returns the only word in a private file, or an empty string if it has more or none.
fn read_url(path: &Path) -> Result<String, String> {
    const BYTES_MAX: u64 = 8 << 10;
    let failed = |error: io::Error| format!("{error}; write the URL into this file, with mode 0600");
    let found = std::fs::metadata(path).map_err(failed)?;
    if !found.is_file() || found.len() > BYTES_MAX {
        return Err(format!("this is not a file of at most {BYTES_MAX} bytes; write the URL alone into it"));
    }
    if found.permissions().mode() & 0o007 != 0 {
        return Err("all users have access to it; run chmod 600 on it".into());
    }
    let text = forebay_program::input::read_text(path, 1).map_err(failed)?;
    let url = text.trim();
    Ok(if url.contains(char::is_whitespace) { String::new() } else { url.into() })
}

fn post_error(error: reqwest::Error) -> WebhookError {
    let cause = forebay_program::console::with_causes(&error.without_url());
    WebhookError::Post(forebay_types::certificate::explain(&cause, "the system's store").unwrap_or(cause))
}

fn read_cursor(path: &Path) -> io::Result<Option<Cursor>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn write_cursor(path: &Path, cursor: &Cursor) -> io::Result<()> {
    Draft::new(path, &serde_json::to_vec(cursor)?)?.like(path, 0o644)?.commit()
}
