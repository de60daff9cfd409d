//! A client's Prometheus metrics.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use forebay_client::Filesystem;
use forebay_net::metrics::{MetricsListener, Page};
use forebay_wire::activity::IoCounts;
use forebay_wire::metrics::{self as names, Metric};
use forebay_wire::stats::Operation;

use crate::Accounting;

/// Most jobs with series of their own.
const JOBS: usize = 64;

/// Serves until dropped. Only logs a port that cannot be bound, because jobs do not need it.
pub(crate) async fn serve(address: SocketAddr, fs: Filesystem, accounting: Option<Arc<Accounting>>) {
    match MetricsListener::bind(address).await {
        Ok(listener) => listener.serve(move || std::future::ready(collect(&fs, accounting.as_deref()))).await,
        Err(error) => tracing::error!("mount option metrics: {error}"),
    }
}

fn collect(fs: &Filesystem, accounting: Option<&Accounting>) -> Page {
    let (mut page, name) = (Page::default(), fs.name().to_string());
    let filesystem = ("filesystem", name.as_str());
    page.add(names::CLIENT_DIRTY_BYTES, &[filesystem], fs.dirty_bytes());
    let Some(accounting) = accounting else { return page };
    let total = accounting.total();
    add_counts(&mut page, [names::CLIENT_IO_BYTES, names::CLIENT_OPERATIONS], filesystem, &total);
    for (operation, latencies) in Operation::ALL.into_iter().zip(accounting.latencies()) {
        page.add_latencies(names::CLIENT_LATENCY_SECONDS, &[filesystem, ("operation", operation.word())], &latencies);
    }
    let mut by_job = BTreeMap::<u32, IoCounts>::new();
    for one in accounting.snapshot() {
        if let Some(job) = one.job {
            by_job.entry(job).or_default().add(&one.counts);
        }
    }
    let mut jobs: Vec<_> = by_job.into_iter().collect();
    jobs.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.time_us()));
    for (job, counts) in jobs.iter().take(JOBS) {
        add_counts(&mut page, [names::JOB_IO_BYTES, names::JOB_OPERATIONS], ("slurm_job", &job.to_string()), counts);
    }
    page
}

fn add_counts(page: &mut Page, [bytes, operations]: [Metric; 2], owner: (&str, &str), counts: &IoCounts) {
    for (word, side) in [("read", &counts.read), ("write", &counts.write)] {
        page.add(bytes, &[owner, ("operation", word)], side.bytes);
        page.add(operations, &[owner, ("operation", word)], side.operations);
    }
    page.add(operations, &[owner, ("operation", "metadata")], counts.metadata_operations);
}
