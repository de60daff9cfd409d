//! A client's Prometheus metrics.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use forebay_client::Filesystem;
use forebay_direct::BufferPool;
use forebay_net::metrics::{MetricsListener, Page};
use forebay_wire::activity::IoCounts;
use forebay_wire::metrics::{self as names, Metric};
use forebay_wire::stats::Operation;

use crate::Traffic;

/// Most jobs with series of their own.
const JOBS: usize = 64;
const BIND_RETRIES: u32 = 30;

/// Serves until dropped. Only logs a port that cannot be bound, because jobs do not need it.
pub(crate) async fn serve(address: SocketAddr, fs: Filesystem, traffic: Arc<Traffic>, is_successor: bool) {
    let mut bound = MetricsListener::bind(address).await;
    // A killed daemon has the port until its last thread has exited, which nothing signals.
    for _ in 0..BIND_RETRIES {
        if bound.is_ok() || !is_successor {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        bound = MetricsListener::bind(address).await;
    }
    match bound {
        Ok(listener) => listener.serve(move || std::future::ready(collect(&fs, &traffic))).await,
        Err(error) => tracing::error!("mount option metrics: {error}"),
    }
}

fn collect(fs: &Filesystem, traffic: &Traffic) -> Page {
    let (mut page, name) = (Page::default(), fs.name().to_string());
    let filesystem = ("filesystem", name.as_str());
    page.add(names::CLIENT_DIRTY_BYTES, &[filesystem], fs.dirty_bytes());
    page.add(names::CLIENT_PAYLOAD_COPIED_BYTES, &[filesystem], BufferPool::global().stats().copied_bytes);
    for (mount, counts) in [("main", &traffic.main_requests), ("datasets", &traffic.dataset_requests)] {
        for (opcode, requests, waits) in counts.all() {
            let word = opcode.name().to_ascii_lowercase();
            let labels = [filesystem, ("mount", mount), ("opcode", word.as_str())];
            page.add(names::CLIENT_FUSE_REQUESTS, &labels, requests);
            page.add(names::CLIENT_FUSE_WAITS, &labels, waits);
        }
    }
    for (kind, count) in fs.cluster().metadata_rpcs() {
        page.add(names::CLIENT_METADATA_RPCS, &[filesystem, ("kind", kind)], count);
    }
    let Some(accounting) = traffic.accounting.get() else { return page };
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
