//! Imports, recalls and exports as [`Job`]s.

use forebay_types::TierId;
use forebay_wire::tier::{ShareKind, ShareSpec, TierError};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt};

use super::{Job, decode, encode};
use crate::creates::Creates;
use crate::export::parts::{Part, Parts, SentPart};
use crate::export::upload::{Upload, UploadFile, Uploaded, upload};
use crate::import::{self, Directories, Import, ImportEntry};
use crate::recall::{self, ColdRange, PieceDone, Recall};
use crate::task::Work;

/// Files of a share that are in progress at once: one batch of creations. The host's limiter bounds their requests.
const CONCURRENCY: usize = 64;

/// Runs a share on this host, and returns its encoded results.
pub(super) async fn run(work: &Work, spec: ShareSpec) -> Result<String, TierError> {
    match spec.kind {
        ShareKind::Import => run_as::<Import>(work, &spec.work).await,
        ShareKind::Recall => run_as::<Recall>(work, &spec.work).await,
        ShareKind::Export => run_as::<Upload>(work, &spec.work).await,
        ShareKind::ExportParts => run_as::<Parts>(work, &spec.work).await,
    }
}

async fn run_as<J: Job>(work: &Work, text: &str) -> Result<String, TierError> {
    let (job, items): (J, Vec<J::Item>) = decode(text)?;
    let results = job.run(work, items).await;
    Ok(encode(&results))
}

/// Runs the files' futures concurrently. Records their errors in the task, and returns the other results.
async fn each<T: Send>(work: &Work, files: Vec<BoxFuture<'_, Result<T, TierError>>>) -> Vec<T> {
    let (mut ends, mut done) = (stream::iter(files).buffer_unordered(CONCURRENCY).boxed(), Vec::new());
    while let Some(end) = ends.next().await {
        match end {
            Ok(result) => done.push(result),
            Err(error) => work.failed(error),
        }
    }
    done
}

impl Job for Import {
    type Item = ImportEntry;
    type Done = ();

    const KIND: ShareKind = ShareKind::Import;
    // A tree usually lives on one shard, which more batches in flight would only keep from its other clients.
    const SHARES_PER_HOST: usize = 2;
    const SHARES_MAX: usize = 12;

    fn tier(&self) -> Option<TierId> {
        Some(self.tier)
    }

    fn measure(_: &ImportEntry) -> (u16, u64) {
        (0, 0)
    }

    fn run<'a>(&'a self, work: &'a Work, items: Vec<ImportEntry>) -> BoxFuture<'a, Vec<()>> {
        Box::pin(async move {
            let (directories, creates) = (Directories::default(), Creates::default());
            let mut files = Vec::new();
            for entry in &items {
                files.push(import::create(work, self, &directories, &creates, entry).boxed());
            }
            each(work, files).await
        })
    }
}

impl Job for Recall {
    type Item = ColdRange;
    type Done = PieceDone;

    const KIND: ShareKind = ShareKind::Recall;

    fn tier(&self) -> Option<TierId> {
        None
    }

    // Only files of one shard can share a stripe.
    fn measure(item: &ColdRange) -> (u16, u64) {
        (item.ino.shard().0, item.range.len)
    }

    fn run<'a>(&'a self, work: &'a Work, items: Vec<ColdRange>) -> BoxFuture<'a, Vec<PieceDone>> {
        recall::ranges(work, self, items).boxed()
    }
}

impl Job for Upload {
    type Item = UploadFile;
    type Done = Uploaded;

    const KIND: ShareKind = ShareKind::Export;

    fn tier(&self) -> Option<TierId> {
        Some(self.tier)
    }

    fn measure(item: &UploadFile) -> (u16, u64) {
        (0, item.size_bytes)
    }

    fn run<'a>(&'a self, work: &'a Work, items: Vec<UploadFile>) -> BoxFuture<'a, Vec<Uploaded>> {
        Box::pin(async move {
            let mut files = Vec::new();
            for file in &items {
                files.push(upload(work, self, file).boxed());
            }
            each(work, files).await
        })
    }
}

impl Job for Parts {
    type Item = Part;
    /// `None` for a part that has failed. That fails the upload, but not the task.
    type Done = Option<SentPart>;

    const KIND: ShareKind = ShareKind::ExportParts;

    fn tier(&self) -> Option<TierId> {
        Some(self.tier)
    }

    fn measure(item: &Part) -> (u16, u64) {
        (0, item.range.len)
    }

    fn is_given_up(&self) -> bool {
        self.has_failed()
    }

    fn run<'a>(&'a self, work: &'a Work, items: Vec<Part>) -> BoxFuture<'a, Vec<Option<SentPart>>> {
        Box::pin(async move {
            let mut parts = Vec::new();
            for part in items {
                parts.push(self.send(work, part).boxed());
            }
            futures::future::join_all(parts).await
        })
    }
}
