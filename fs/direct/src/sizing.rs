//! How many threads and how much memory a process uses for file data, given the machine.

use std::path::Path;

const MIB: u64 = 1 << 20;
/// Assumed if `/proc/meminfo` cannot be read.
const UNKNOWN_MEMORY_BYTES: u64 = 8 << 30;

/// Thread counts and memory limits for one machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizing {
    /// Threads that read FUSE requests: one per four cores, 2 to 16.
    pub fuse_readers: usize,
    /// Worker threads of the client's runtime: half of the cores.
    pub workers: usize,
    /// Dirty bytes of all files at which writers wait: 1/64 of memory, 256 MiB to 2 GiB, and never over 1/8 of memory.
    pub dirty_limit_bytes: u64,
    /// Size of the buffer pool: 1/32 of memory, 32 MiB to 4 GiB.
    pub pool_bytes: u64,
}

impl Sizing {
    /// The sizing for a machine with the given cores and memory.
    #[must_use]
    pub fn new(cores: usize, memory_bytes: u64) -> Self {
        Self {
            fuse_readers: (cores / 4).clamp(2, 16),
            workers: (cores / 2).max(1),
            dirty_limit_bytes: (memory_bytes / 64).clamp(256 * MIB, 2048 * MIB).min(memory_bytes / 8),
            pool_bytes: (memory_bytes / 32).clamp(32 * MIB, 4096 * MIB) / MIB * MIB,
        }
    }

    /// The sizing for the cores and memory that this process may use, within its affinity and its cgroup's limits.
    #[must_use]
    pub fn of_this_machine() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self::new(cores, memory_bytes(|path| std::fs::read_to_string(path).ok()))
    }
}

/// The machine's memory, or the lowest limit of this process's cgroup and its ancestors if that is less.
fn memory_bytes(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next());
    let mut least = total.and_then(|kib| kib.parse::<u64>().ok()).map_or(UNKNOWN_MEMORY_BYTES, |kib| kib << 10);
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (root, names): (_, &[&str]) = if controllers.is_empty() {
            ("/sys/fs/cgroup", &["memory.max", "memory.high"])
        } else if controllers.split(',').any(|controller| controller == "memory") {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        } else {
            continue;
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let limit = |name: &&str| read(&Path::new(root).join(group).join(name))?.trim().parse::<u64>().ok();
            least = names.iter().filter_map(limit).fold(least, u64::min);
        }
    }
    least
}

#[cfg(test)]
#[path = "sizing_tests.rs"]
mod tests;
