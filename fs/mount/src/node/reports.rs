//! Writes a node's reports on a job into the job's view.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, wall_clock};
use forebay_control::node::PathReport;
use forebay_control::view::{CONTROL, JOBS};
use forebay_types::{ByteRange, Cred, Errno, Extent, InodeId, Location};
use forebay_wire::meta::NewContent;

use crate::node::data_paths::JobPaths;
use crate::node::document::Document;
use crate::node::{NODES, PATHS};

/// The pause before a report is written again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Creates `<name>.paths` in the directory of an attempt, unless it exists.
pub(super) async fn store(
    fs: &Filesystem,
    attempt: InodeId,
    name: &str,
    report: &PathReport,
) -> Result<(), ClientError> {
    let json = Bytes::from(serde_json::to_vec(report).expect("a report is plain data"));
    let size = json.len() as u64;
    let extents = vec![Extent { range: ByteRange::new(0, size), location: Location::Inline(json) }];
    let content = NewContent { uid: 0, gid: 0, mtime: wall_clock(), size, extents, sealed: false };
    fs.mover().import(attempt, format!("{name}.{PATHS}").as_bytes(), 0o644, content).await.map(drop)
}

/// Reports a job's first error as soon as it has one, for the copies that it takes while it runs. Without `marks`, as after a
/// restart of the mount, the report goes to the job's newest attempt.
pub(super) fn watch(fs: Filesystem, job: u32, paths: &JobPaths, marks: Option<String>) {
    let (mut first, errors) = (paths.errors.report.subscribe(), Arc::downgrade(&paths.errors));
    tokio::spawn(async move {
        let Some(report) = first.wait_for(Option::is_some).await.ok().and_then(|report| (*report).clone()) else {
            return;
        };
        let mut holds_up_calls = Some(first);
        while errors.strong_count() > 0
            && let Err(error) = Box::pin(store_early(&fs, job, marks.clone(), &report)).await
        {
            tracing::info!(job, %error, "cannot report the job's error yet");
            holds_up_calls.take_if(|_| !matches!(error, ClientError::TimedOut { .. }));
            // Nothing announces that the hosts take data again.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    });
}

async fn store_early(fs: &Filesystem, job: u32, marks: Option<String>, report: &PathReport) -> Result<(), ClientError> {
    let control = format!("{JOBS}/{job}/{CONTROL}");
    let marks = match marks {
        Some(marks) => marks,
        None => {
            let document = super::attach::document(fs, fs.resolve(&Cred::ROOT, &control).await?.ino).await?;
            document.and_then(|bytes| Document::parse(&bytes).ok()).ok_or(Errno::NoEntry)?.marks
        }
    };
    let attempt = fs.resolve(&Cred::ROOT, &format!("{control}/{NODES}/{marks}")).await?.ino;
    store(fs, attempt, &format!("early+{}", fs.session().0), report).await
}
