//! The metrics of `forebay block serve`: the kernel's counts for the loop device.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use forebay_net::metrics::{MetricsListener, Page};
use forebay_wire::metrics as names;

use super::SECTOR_BYTES;

/// Serves them in a thread, until the process ends.
pub fn start(image: &Path, device: &Path, address: SocketAddr) -> anyhow::Result<()> {
    let counts = PathBuf::from("/sys/block").join(device.file_name().unwrap_or_default()).join("stat");
    // The kernel keeps a loop device's counts from its earlier images.
    let (image, before) = (image.display().to_string(), read_columns(&counts));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(MetricsListener::bind(address)).context("--metrics")?;
    let page = move || std::future::ready(collect(&image, &before, &read_columns(&counts)));
    std::thread::Builder::new().name("metrics".into()).spawn(move || runtime.block_on(listener.serve(page)))?;
    Ok(())
}

/// The columns are those of the kernel's `Documentation/block/stat.rst`.
fn read_columns(counts: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(counts).unwrap_or_default();
    text.split_whitespace().map_while(|column| column.parse().ok()).collect()
}

fn collect(image: &str, before: &[u64], now: &[u64]) -> Page {
    let mut page = Page::default();
    let columns: Vec<u64> = now.iter().zip(before).map(|(now, before)| now.saturating_sub(*before)).collect();
    for (operation, first) in [("read", 0), ("write", 4)] {
        let Some(&[requests, _, sectors]) = columns.get(first..first + 3) else { continue };
        let labels = [("image", image), ("operation", operation)];
        page.add(names::BLOCK_IO_BYTES, &labels, sectors * SECTOR_BYTES);
        page.add(names::BLOCK_OPERATIONS, &labels, requests);
    }
    page
}
