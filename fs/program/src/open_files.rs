//! How close this process is to its limit of open files. At the limit a daemon accepts no connection.

use std::fs;

const DESCRIPTORS: &str = "/proc/self/fd";

/// Returns the number of open file descriptors and their soft limit, or `None` if either is unknown.
pub fn usage() -> Option<(u64, u64)> {
    // From Linux 6.2 on, the directory's size is the count. Reading it takes long with many connections.
    let open = match fs::metadata(DESCRIPTORS).ok()?.len() {
        0 => fs::read_dir(DESCRIPTORS).ok()?.count() as u64,
        open => open,
    };
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?.split_whitespace().next()?;
    Some((open, limit.parse().ok()?))
}
