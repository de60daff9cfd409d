//! Finds anything that a lab left behind, by inspecting `/proc` and this machine's filesystem.
//!
//! There are four independent checks: processes that have the lab's environment variable or are in one of its
//! namespaces, mounts that mention the lab's directory, lab namespaces that are still in use, and files under the lab's
//! directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::spec::{self, LabRecord};

const KINDS: [&str; 5] = ["pid", "mnt", "net", "uts", "ipc"];

/// The resources that must be gone after a lab ends. Captured while the lab runs and checked afterwards.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Footprint {
    pub lab_id: String,
    /// The lab's namespaces, as `/proc` names them (`net:[4026532008]`), excluding this machine's own.
    pub namespaces: BTreeSet<String>,
}

/// The resources of a lab that still exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftovers {
    /// Running processes: id and command line.
    pub processes: Vec<String>,
    /// Mounts, with the process whose table shows them.
    pub mounts: Vec<String>,
    /// Namespaces still held.
    pub namespaces: Vec<String>,
    /// Files and folders.
    pub files: Vec<PathBuf>,
}

impl Leftovers {
    /// The total number of leftovers, which the demo reports as `leftovers`.
    pub fn count(&self) -> usize {
        self.processes.len() + self.mounts.len() + self.namespaces.len() + self.files.len()
    }

    /// Whether nothing is left.
    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }
}

impl Footprint {
    /// Captures the footprint of a running lab.
    pub(crate) fn of(record: &LabRecord) -> Self {
        let own = namespaces_of("self");
        let all = record.nodes.values().chain([&record.hub_pid]).flat_map(|pid| namespaces_of(&pid.to_string()));
        Footprint { lab_id: record.id.clone(), namespaces: all.filter(|name| !own.contains(name)).collect() }
    }

    /// Finds the resources that still exist.
    pub fn leftovers(&self) -> Leftovers {
        let folder = spec::state_dir(&self.lab_id);
        let processes = processes();
        let namespaces = self.still_its_own(&processes);
        let is_ours = |line: &String| {
            line.contains(&*folder.to_string_lossy()) || namespaces.iter().any(|name| line.contains(name.as_str()))
        };
        let mut found = Leftovers::default();
        let (mut tables, mut held) = (BTreeSet::new(), BTreeSet::new());
        for Process { pid, namespaces: all, lab } in &processes {
            let inside: Vec<&String> = all.intersection(&namespaces).collect();
            if (!inside.is_empty() || lab.as_ref() == Some(&self.lab_id)) && *pid != std::process::id().to_string() {
                found.processes.push(format!("{pid} {}", command_line(pid)));
            }
            held.extend(inside.into_iter().cloned());
            // Processes in one mount namespace show the same table.
            if tables.insert(all.iter().find(|name| name.starts_with("mnt:"))) {
                let lines = mounts_of(pid);
                found
                    .mounts
                    .extend(lines.iter().filter(|line| is_ours(line)).map(|line| format!("process {pid}: {line}")));
            }
        }
        found.namespaces = held.into_iter().collect();
        walk(&folder, &mut found.files);
        found
    }

    /// The lab's namespaces, except those whose number now belongs to another lab. Linux reuses the numbers of
    /// destroyed namespaces.
    fn still_its_own(&self, processes: &[Process]) -> BTreeSet<String> {
        let others = processes.iter().filter(|process| process.lab.as_ref().is_some_and(|lab| *lab != self.lab_id));
        let taken: BTreeSet<&String> = others.flat_map(|process| &process.namespaces).collect();
        self.namespaces.iter().filter(|name| !taken.contains(name)).cloned().collect()
    }
}

/// Like [`Footprint::leftovers`] for a lab known only by its ID, and so without the namespace check.
pub fn leftovers(lab_id: &str) -> Leftovers {
    Footprint { lab_id: lab_id.to_owned(), namespaces: BTreeSet::new() }.leftovers()
}

/// A process of this machine.
struct Process {
    pid: String,
    namespaces: BTreeSet<String>,
    /// The lab that its environment or arguments name.
    lab: Option<String>,
}

fn processes() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()))
        .map(|pid| Process { namespaces: namespaces_of(&pid), lab: lab_of(&pid), pid })
        .collect()
}

fn namespaces_of(pid: &str) -> BTreeSet<String> {
    let link = |kind: &&str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    KINDS.iter().filter_map(link).map(|name| name.to_string_lossy().into_owned()).collect()
}

/// The ID of the lab in a process's environment, or else of the lab whose directory one of its arguments names.
fn lab_of(pid: &str) -> Option<String> {
    let read = |file: &str| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let (mark, folder) = (format!("{}=", spec::MARK), spec::state_dir(""));
    let after = |bytes: &[u8], start: &[u8]| {
        let rest = bytes.split(|&byte| byte == 0).find_map(|entry| entry.strip_prefix(start))?;
        let id = rest.split(|&byte| byte == b'/').next()?;
        Some(String::from_utf8_lossy(id).into_owned())
    };
    after(&read("environ"), mark.as_bytes()).or_else(|| after(&read("cmdline"), folder.as_os_str().as_encoded_bytes()))
}

fn command_line(pid: &str) -> String {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if bytes.is_empty() {
        // The process has exited, but its parent has not reaped it yet.
        return fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim_end().to_owned() + " (zombie)";
    }
    String::from_utf8_lossy(&bytes).replace('\0', " ").trim_end().to_owned()
}

fn mounts_of(pid: &str) -> Vec<String> {
    let table = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    table.lines().map(str::to_owned).collect()
}

fn walk(path: &Path, found: &mut Vec<PathBuf>) {
    let Ok(meta) = fs::symlink_metadata(path) else { return };
    found.push(path.to_owned());
    if meta.is_dir() {
        fs::read_dir(path).into_iter().flatten().flatten().for_each(|entry| walk(&entry.path(), found));
    }
}
