//! Starts programs inside the namespaces of another process.
//!
//! A temporary thread enters the namespaces, starts the program and exits. The program is thus a direct child of this
//! process, which can kill and reap it reliably, and no other thread changes namespace.

use std::fs::File;
use std::io;
use std::process::{Child, Command};

use nix::sched::{CloneFlags, setns, unshare};

/// The namespaces of one process, held open.
pub struct Namespaces {
    files: Vec<(File, CloneFlags)>,
}

/// The order in which to enter namespaces. The mount namespace is last, because it replaces `/proc`.
const ALL: [(&str, CloneFlags); 5] = [
    ("pid", CloneFlags::CLONE_NEWPID),
    ("ipc", CloneFlags::CLONE_NEWIPC),
    ("uts", CloneFlags::CLONE_NEWUTS),
    ("net", CloneFlags::CLONE_NEWNET),
    ("mnt", CloneFlags::CLONE_NEWNS),
];

impl Namespaces {
    /// All namespaces of process `pid`.
    pub fn of(pid: u32) -> io::Result<Self> {
        Self::open(pid, &ALL)
    }

    /// Only the network namespace of process `pid`. A program started there still sees this machine's processes and
    /// mounts.
    pub fn network_of(pid: u32) -> io::Result<Self> {
        Self::open(pid, &[("net", CloneFlags::CLONE_NEWNET)])
    }

    fn open(pid: u32, kinds: &[(&str, CloneFlags)]) -> io::Result<Self> {
        let open = |&(name, flag): &(&str, CloneFlags)| Ok((File::open(format!("/proc/{pid}/ns/{name}"))?, flag));
        Ok(Namespaces { files: kinds.iter().map(open).collect::<io::Result<_>>()? })
    }

    /// Starts `command` in these namespaces. Its relative paths resolve inside them, and files passed to it stay open.
    pub fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        std::thread::scope(|scope| {
            scope
                .spawn(|| {
                    // Entering a mount namespace requires a root and working directory that no other thread shares.
                    unshare(CloneFlags::CLONE_FS)?;
                    for (file, flag) in &self.files {
                        setns(file, *flag)?;
                    }
                    command.spawn()
                })
                .join()
                .expect("entering namespaces does not panic")
        })
    }
}

/// The PIDs, outside the lab, of the children of process `pid`.
pub fn children_of(pid: u32) -> Vec<u32> {
    let list = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    list.split_whitespace().filter_map(|word| word.parse().ok()).collect()
}
