//! The metrics of `forebay block serve`: the kernel's counts of the reads and writes of `nbdkit`.
//!
//! Those leave out its sockets, and include its few log lines and key files.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Context;
use forebay_net::metrics::{MetricsListener, Page};
use forebay_wire::metrics as names;

/// Serves them in a thread, until the process ends. Store the pid of `nbdkit` in the result.
pub fn start(image: &Path, address: SocketAddr) -> anyhow::Result<Arc<AtomicU32>> {
    let (image, server) = (image.display().to_string(), Arc::<AtomicU32>::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (listener, pid) = (runtime.block_on(MetricsListener::bind(address)).context("--metrics")?, server.clone());
    let page = move || std::future::ready(collect(&image, pid.load(Ordering::Relaxed)));
    std::thread::Builder::new().name("metrics".into()).spawn(move || runtime.block_on(listener.serve(page)))?;
    Ok(server)
}

fn collect(image: &str, pid: u32) -> Page {
    let (mut page, counts) = (Page::default(), std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default());
    let count = |name: &str| counts.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
    for (operation, bytes, requests) in [("read", "rchar:", "syscr:"), ("write", "wchar:", "syscw:")] {
        let Some((bytes, requests)) = count(bytes).zip(count(requests)) else { continue };
        let labels = [("image", image), ("operation", operation)];
        page.add(names::BLOCK_IO_BYTES, &labels, bytes);
        page.add(names::BLOCK_OPERATIONS, &labels, requests);
    }
    page
}
