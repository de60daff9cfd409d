//! Records users' changes to jobs and datasets in the cluster's event log, under the name that the stager has verified.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_control::dataset::DatasetRequest;
use forebay_control::stager::Amendment;
use forebay_control::text::short_duration;
use forebay_program::console::printable;
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use tokio::sync::mpsc;

use crate::daemon::LoopRequest;
use crate::forebay_fs::ForebayFs;

/// Most changes that wait to be recorded.
const QUEUE: usize = 1024;
/// Most events of one user other than root in [`WINDOW`], so that a user cannot push other events out of the log.
const EVENTS_PER_USER: u32 = 20;
const WINDOW: Duration = Duration::from_secs(3600);
/// Most characters of a URL or name in an event.
const NAME_MAX_CHARS: usize = 200;

/// An accepted change, without its user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Change(EventCategory, String);

impl Change {
    /// Describes a request about a job; `None` if it only reads.
    pub(crate) fn of_job(request: &LoopRequest) -> Option<Self> {
        let text = match request {
            LoopRequest::Retry(job) => format!("job retry {job}"),
            LoopRequest::Cancel(job) => format!("job cancel {job}"),
            LoopRequest::Amend(job, Amendment::Discard) => format!("job discard {job}"),
            LoopRequest::Amend(job, Amendment::Keep { seconds }) => {
                format!("job keep {job} --for {}", short_duration(*seconds))
            }
            LoopRequest::Amend(job, Amendment::Redirect { destination, .. }) => {
                format!("job redirect {job} {}", shown(destination))
            }
            // A job's own copies are no change by its user, and there can be thousands.
            _ => return None,
        };
        Some(Self(EventCategory::Job, text))
    }

    /// Describes a request about a dataset; `None` if it only reads.
    pub(crate) fn of_dataset(request: &DatasetRequest) -> Option<Self> {
        let link = |first: &str, path| Some(Self(EventCategory::Dataset, format!("link {first} {}", shown(path))));
        let (verb, name) = match request {
            DatasetRequest::List { .. } => return None,
            DatasetRequest::Link { uri, path, .. } => return link(&shown(uri), path),
            DatasetRequest::Refresh { path } => return link("--now", path),
            DatasetRequest::Unlink { path } => return link("--remove", path),
            DatasetRequest::Prefetch { uri, .. } => ("prefetch", uri),
            DatasetRequest::Pin { target } => ("pin", target),
            DatasetRequest::Unpin { target } => ("unpin", target),
            DatasetRequest::Evict { target, remove: false } => ("evict", target),
            DatasetRequest::Evict { target, remove: true } => ("evict --remove", target),
        };
        Some(Self(EventCategory::Dataset, format!("dataset {verb} {}", shown(name))))
    }
}

/// Shortens and escapes a name. A URL that could hold a password or a signature is hidden.
fn shown(name: &str) -> String {
    if name.contains("://") && name.contains(['@', '?']) {
        return "(hidden)".to_owned();
    }
    printable(&name.chars().take(NAME_MAX_CHARS).collect::<String>())
}

/// Takes the daemon's changes without ever making it wait.
#[derive(Debug)]
pub struct Audit {
    queue: mpsc::Sender<(u32, Change)>,
    /// For each user, the start of the window and the number of changes in it.
    windows: HashMap<u32, (Instant, u32)>,
}

impl Audit {
    /// Starts the task that writes to the event log. It ends when the result is dropped.
    pub fn start(fs: Arc<ForebayFs>) -> Self {
        let (queue, changes) = mpsc::channel(QUEUE);
        tokio::spawn(write(fs, changes));
        Self { queue, windows: HashMap::new() }
    }

    /// Logs a user's change, and queues its event if the user is within the limit.
    pub(crate) fn record(&mut self, uid: u32, mut change: Change, now: Instant) {
        tracing::info!(uid, "accepted: {}", change.1);
        if uid != 0 {
            self.windows.retain(|_, (start, _)| now.saturating_duration_since(*start) < WINDOW);
            let (_, count) = self.windows.entry(uid).or_insert((now, 0));
            *count = count.saturating_add(1);
            if *count > EVENTS_PER_USER {
                return;
            }
            if *count == EVENTS_PER_USER {
                change.1 += "; for up to an hour, this user's further changes are only in the stager's log";
            }
        }
        if self.queue.try_send((uid, change)).is_err() {
            tracing::info!(uid, "the change is not in the event log, because too many are waiting");
        }
    }
}

async fn write(fs: Arc<ForebayFs>, mut changes: mpsc::Receiver<(u32, Change)>) {
    while let Some((uid, Change(category, text))) = changes.recv().await {
        let user = crate::workspaces::user_name(uid).await;
        let (actor, text) = (format!("{user} via stager"), format!("ran forebay {text}"));
        // The change itself is already in this daemon's log.
        if let Err(error) = fs.record_event(EventBody { category, severity: EventSeverity::Info, actor, text }).await {
            tracing::info!(uid, %error, "the change may be missing from the event log");
        }
    }
}

#[cfg(test)]
#[path = "audit_tests.rs"]
mod tests;
