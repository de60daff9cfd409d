//! The metrics of `forebay block serve`. That process becomes `nbdkit`, so a child serves the kernel's counts for the loop
//! device until `nbdkit` ends.

use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};

use anyhow::{Context, ensure};
use forebay_net::metrics::{MetricsListener, Page};
use forebay_wire::metrics as names;

use super::SECTOR_BYTES;

/// Starts the child, and waits until it listens. It ends when the result is closed.
pub fn start(image: &Path, device: &Path, address: SocketAddr) -> anyhow::Result<ChildStdin> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["block", "metrics", "--listen", &address.to_string(), "--device"]).arg(device).arg("--").arg(image);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot serve --metrics")?;
    let mut line = String::new();
    BufReader::new(child.stdout.take().context("no pipe")?).read_line(&mut line)?;
    ensure!(!line.is_empty(), "cannot serve metrics at {address}: choose another --metrics");
    child.stdin.take().context("no pipe")
}

/// The child's work.
pub fn serve(image: &Path, device: &Path, address: SocketAddr) -> anyhow::Result<()> {
    let counts = PathBuf::from("/sys/block").join(device.file_name().unwrap_or_default()).join("stat");
    // The kernel keeps a loop device's counts from its earlier images.
    let (image, before) = (image.display().to_string(), read_columns(&counts));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let listener = MetricsListener::bind(address).await.context("--metrics")?;
        forebay_program::console::write_stdout("listening\n")?;
        let parent_ends = tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0]).map(drop));
        tokio::select! {
            () = listener.serve(move || std::future::ready(collect(&image, &before, &read_columns(&counts)))) => Ok(()),
            ended = parent_ends => Ok(ended??),
        }
    })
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
