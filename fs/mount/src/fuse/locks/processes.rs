//! Finds in `/proc` which processes rely on a lock, and which files they have mapped.
//!
//! A lock belongs to an open file, which children inherit, and FUSE does not tell who has it. So it counts as held by
//! the processes that opened the file and took the lock, by those that have the file open without having opened it
//! another time, and by all their descendants.

use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use forebay_client::{Holders, Lineage};
use forebay_fuse::abi::NodeId;
use forebay_types::InodeId;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::accounting::{parent_of, process_of};
use crate::fuse::convert;
use crate::fuse::kernel::lock;

/// How long a lineage is kept. Ids are reused, and orphans get new parents.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Processes can exit during the walk up, so it might never end.
const MAX_GENERATIONS: usize = 256;
/// `PF_KTHREAD`.
const KERNEL_THREAD: u64 = 0x0020_0000;

/// The major and minor number of a mount's device.
pub(super) type Device = (u32, u32);

pub(super) fn parse_device(text: &str, radix: u32) -> Option<Device> {
    let (major, minor) = text.split_once(':')?;
    u32::from_str_radix(major, radix).ok().zip(u32::from_str_radix(minor, radix).ok())
}

/// The lineages of recent callers.
#[derive(Default)]
pub(super) struct Lineages(Mutex<(Option<Instant>, HashMap<u32, Lineage>)>);

impl Lineages {
    pub fn of(&self, thread: u32) -> Lineage {
        {
            let (since, known) = &mut *lock(&self.0);
            if since.is_none_or(|since| since.elapsed() > KEPT_FOR) {
                *since = Some(Instant::now());
                known.clear();
            }
            if let Some(lineage) = known.get(&thread) {
                return lineage.clone();
            }
        }
        let found = lineage(thread);
        lock(&self.0).1.insert(thread, found.clone());
        found
    }
}

/// The kernel reports a caller outside the mount's pid namespace as 0.
fn lineage(thread: u32) -> Lineage {
    let ancestors =
        std::iter::successors(Some(process_of(thread)), |pid| parent_of(*pid).filter(|parent| *parent != 0));
    std::iter::once(thread).chain(ancestors.take(MAX_GENERATIONS)).collect()
}

/// The files on a device that a thread's process has mapped shared and writable, or `None` if that cannot be read. This
/// can wait for a page fault of that process.
pub(super) fn mapped_files(thread: u32, device: Device) -> Option<Vec<InodeId>> {
    // Without program text it is exiting, or in `execve`, which closes files while it holds a lock that `maps` needs.
    let sizes = std::fs::read_to_string(format!("/proc/{thread}/statm")).ok()?;
    if sizes.split(' ').nth(3) == Some("0") {
        return Some(Vec::new());
    }
    Some(parse_maps(&String::from_utf8_lossy(&std::fs::read(format!("/proc/{thread}/maps")).ok()?), device))
}

fn parse_maps(maps: &str, device: Device) -> Vec<InodeId> {
    let file = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        fields.nth(1).filter(|permissions| permissions.contains('w') && permissions.ends_with('s'))?;
        parse_device(fields.nth(1)?, 16).filter(|found| *found == device)?;
        Some(convert::inode(NodeId(fields.next()?.parse().ok()?)))
    };
    maps.lines().filter_map(file).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The files on a device that a process has open. It sends no request to any FUSE or network filesystem.
fn open_files(pid: u32, device: Device) -> BTreeSet<InodeId> {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let found = descriptors.filter_map(|it| statx(CWD, it.path(), AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok());
    let here = found.filter(|it| (it.stx_dev_major, it.stx_dev_minor) == device);
    here.map(|it| convert::inode(NodeId(it.stx_ino))).collect()
}

/// Such a thread works for many programs, as those of the NFS server do.
fn is_kernel_thread(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let flags = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_ascii_whitespace().nth(6)?.parse::<u64>().ok());
    flags.is_some_and(|flags| flags & KERNEL_THREAD != 0)
}

/// What the mount knows about the open file of a lock.
#[derive(Clone)]
pub(super) struct OpenFile {
    pub ino: InodeId,
    /// The threads that opened it and took the lock. They may have exited.
    pub users: Vec<u32>,
    /// The threads behind the other opens of its file, unless an earlier daemon served those.
    pub other_openers: Vec<Option<u32>>,
}

impl OpenFile {
    /// The holders that need no search.
    pub fn known_holders(&self) -> Holders {
        Holders { processes: self.users.iter().copied().map(process_of).collect(), mapped: Vec::new() }
    }
}

/// The holders of each open file. This looks at every process, and can block.
pub(super) fn holders(files: &[OpenFile], device: Device) -> Vec<Holders> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let all = Vec::from_iter(
        pids.filter(|pid| *pid != std::process::id()).map(|pid| (lineage(pid), open_files(pid, device))),
    );
    let mut mapped = HashMap::new();
    let of_file = |file: &OpenFile| {
        let mut holders = file.known_holders();
        holders.processes.retain(|pid| !is_kernel_thread(*pid));
        let others = Vec::from_iter(file.other_openers.iter().flatten().copied().map(process_of));
        let is_heir = |(line, open): &&(Lineage, BTreeSet<InodeId>)| {
            open.contains(&file.ino) && !line.iter().any(|it| others.contains(it))
        };
        // Unknown openers look like heirs, and count as such only if the lock would have no holder otherwise.
        let has_holder = all.iter().any(|(line, _)| holders.processes.contains(&line[0]));
        if !(has_holder && file.other_openers.contains(&None)) {
            holders.processes.extend(all.iter().filter(is_heir).map(|(line, _)| line[0]));
        }
        for (line, _) in all.iter().filter(|(line, _)| line.iter().any(|it| holders.processes.contains(it))) {
            let files = mapped.entry(line[0]).or_insert_with(|| mapped_files(line[0], device).unwrap_or_default());
            holders.mapped.extend(files.iter().copied());
        }
        holders
    };
    files.iter().map(of_file).collect()
}

#[cfg(test)]
#[path = "processes_tests.rs"]
mod tests;
