//! A job's own I/O in `forebay job report`: the sums, and the advice that follows from them.

use std::collections::BTreeMap;

use forebay_control::text::short_size;
use forebay_wire::activity::{ActivityRow, Advice, IoCounts, JobIo, OperationTime, SIZE_BOUNDS, Transfers, Waits};

/// Fewer requests than this are no reason for advice.
const MANY_REQUESTS: u64 = 10_000;
/// The size buckets that count as small.
const SMALL_BUCKETS: usize = 2;
/// Staging less than this is no reason for advice.
const MUCH_STAGED_BYTES: u64 = 64 << 20;
/// A node takes part in the comparison from this many reads and writes on.
const NODE_REQUESTS: u64 = 1000;
/// A node is slow if it takes this many times as long as the median node, and [`SLOW_US`] more in all.
const SLOW_FACTOR: f64 = 3.0;
const SLOW_US: f64 = 5e6;
/// An operation that took less than this in all is no reason for advice.
const LONG_WAIT_US: u64 = 1_000_000;

/// Sums a job's rows. If several users have named the job, the one with the most I/O counts. `staged_bytes` is what
/// was recalled for a job that has ended.
pub(crate) fn summarize(job: u32, rows: &[ActivityRow], incomplete: bool, staged_bytes: u64) -> Option<JobIo> {
    let mut users = BTreeMap::<u32, JobIo>::new();
    for row in rows {
        let io = users.entry(row.uid).or_insert_with(|| JobIo { job, uid: row.uid, incomplete, ..JobIo::default() });
        io.total.add(&row.total);
        io.nodes.entry(row.node.clone()).or_default().add(&row.total);
    }
    let mut io = users.into_values().max_by_key(|io| (io.total.bytes(), io.total.operations()))?;
    let unread = unread(&io.total, staged_bytes).filter(|_| !incomplete);
    // While a storage host is down, the node that waits for it looks slow.
    let slow = slow_node(&io.nodes).filter(|_| !incomplete);
    let found = [small("read", &io.total.read), small("write", &io.total.write), unread, slow];
    io.advice = found.into_iter().flatten().collect();
    Some(io)
}

/// Splits a job's waiting time by operation, and starts its advice with the largest part.
pub(crate) fn add_waits(io: &mut JobIo, Waits(calls): Waits) {
    let IoCounts { read, write, metadata_operations, metadata_time_us, .. } = io.total;
    let less = |rest: (u64, u64), part: &(u64, u64)| (rest.0.saturating_sub(part.0), rest.1.saturating_sub(part.1));
    let other = calls.iter().fold((metadata_operations, metadata_time_us), less);
    let data = [("read", (read.operations, read.time_us)), ("write", (write.operations, write.time_us))];
    let parts = data.into_iter().chain(Waits::NAMES.into_iter().zip(calls)).chain([("other", other)]);
    let parts = parts.map(|(name, (requests, time_us))| OperationTime { operation: name.into(), requests, time_us });
    io.waits = parts.filter(|part| part.requests > 0).collect();
    io.waits.sort_by_key(|part| std::cmp::Reverse(part.time_us));
    let Some(OperationTime { operation, requests, time_us }) = io.waits.first().cloned() else { return };
    if let Some(at) = io.advice.iter().position(|advice| advice.code == format!("small-{operation}s")) {
        return io.advice[..=at].rotate_right(1);
    }
    // Large reads and writes are what a filesystem is for.
    let is_expected = matches!(operation.as_str(), "read" | "write" | "other") && io.advice.is_empty();
    if time_us >= LONG_WAIT_US && !is_expected {
        let percent = (time_us.saturating_mul(100) / io.total.time_us().max(1)).min(100);
        let text = format!(
            "{percent}% of the waiting time, {:.1}s, was for {requests} {operation} requests",
            time_us as f64 / 1e6
        );
        io.advice.insert(0, Advice { code: format!("mostly-{operation}"), text, remedy: remedy(&operation).into() });
    }
}

fn remedy(operation: &str) -> &'static str {
    match operation {
        "read" => "read ahead, or with more processes",
        "write" => "write with more processes, each to its own file",
        "stat" => "shorten search paths such as PYTHONPATH, and do not poll for files",
        "open" | "close" => "keep files open, or pack small files into larger ones",
        "create" => "write fewer files, and give each node a directory of its own",
        "list" => "list a directory once, and share the result among the processes",
        "remove" => "keep temporary files in the job's scratch, which is removed for you",
        "rename" => "rename within one directory, or write files under their final names",
        "setattr" => "do not preserve owners, modes and times where you copy files",
        "fsync" => "sync once at the end of a save, not after each write",
        _ => "ask an administrator if it happens again",
    }
}

fn small(kind: &str, side: &Transfers) -> Option<Advice> {
    let percent = side.sizes[..SMALL_BUCKETS].iter().sum::<u64>().saturating_mul(100).checked_div(side.operations)?;
    let bound = short_size(SIZE_BOUNDS[SMALL_BUCKETS - 1]);
    (side.operations >= MANY_REQUESTS && percent >= 80).then(|| Advice {
        code: format!("small-{kind}s"),
        text: format!("{percent}% of {} {kind}s were of {bound} or less", side.operations),
        remedy: format!("{kind} 1M or more at a time, or pack small files into larger ones"),
    })
}

fn unread(total: &IoCounts, staged_bytes: u64) -> Option<Advice> {
    (staged_bytes >= MUCH_STAGED_BYTES && total.read.bytes < staged_bytes / 2).then(|| Advice {
        code: "staged-unread".into(),
        text: format!("{} was staged, but the job read {}", short_size(staged_bytes), short_size(total.read.bytes)),
        remedy: "stage only the files that the job needs, and it will start sooner".into(),
    })
}

fn slow_node(nodes: &BTreeMap<String, IoCounts>) -> Option<Advice> {
    let mut paces = Vec::new();
    for (name, IoCounts { read, write, .. }) in nodes {
        let requests = read.operations.saturating_add(write.operations);
        // A request counts as 128 KiB more, so that nodes with different request sizes can be compared.
        let work = requests as f64 + (read.bytes as f64 + write.bytes as f64) / 131_072.0;
        if requests >= NODE_REQUESTS {
            paces.push(((read.time_us as f64 + write.time_us as f64) / work, work, name));
        }
    }
    paces.sort_by(|one, other| one.0.total_cmp(&other.0));
    let ((slowest, work, name), others) = paces.split_last()?;
    let usual = others.get(others.len() / 2)?.0.max(1.0);
    (*slowest >= usual * SLOW_FACTOR && (slowest - usual) * work >= SLOW_US).then(|| Advice {
        code: "slow-node".into(),
        text: format!("reads and writes took {:.0} times as long on {name} as on the other nodes", slowest / usual),
        remedy: "if all nodes did the same work, ask an administrator to check that node's network and load".into(),
    })
}

#[cfg(test)]
#[path = "job_io_tests.rs"]
mod tests;
