//! Looks for a file among a process's memory mappings.

use forebay_types::InodeId;

use crate::fuse::convert;

/// Whether the process of `thread` has a writable shared mapping of the file. Also true if its mappings cannot be read.
pub(super) async fn may_have_mapped(thread: u32, ino: InodeId) -> bool {
    let read = tokio::task::spawn_blocking(move || std::fs::read(format!("/proc/{thread}/maps"))).await;
    let Ok(Ok(maps)) = read else { return true };
    maps.is_empty() || lists(&String::from_utf8_lossy(&maps), convert::node(ino).0)
}

/// Whether the text of `/proc/PID/maps` has a writable shared mapping of an inode with this number.
fn lists(maps: &str, number: u64) -> bool {
    maps.lines().any(|line| {
        let mut fields = line.split_ascii_whitespace();
        let (permissions, inode) = (fields.nth(1).unwrap_or_default(), fields.nth(2).unwrap_or_default());
        permissions.contains('w') && permissions.ends_with('s') && inode.parse() == Ok(number)
    })
}

#[cfg(test)]
#[path = "processes_tests.rs"]
mod tests;
