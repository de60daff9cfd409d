//! JSON files in a lab's state directory, through which its processes share state.
//!
//! `lab.json` lists the running processes, for `forebay-lab` in another terminal and for cleanup after a keeper is
//! killed. `nodes/<name>/spec.json` is the configuration of a node's init process.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::{Context, LabError};

/// Folder that holds the state folders of all labs.
pub const STATE_PARENT: &str = "/var/tmp";
/// Prefix of a state directory's name; the lab's ID follows.
pub const STATE_PREFIX: &str = "forebay-lab-";
/// Environment variable that every process of a lab carries, with the lab's id.
pub const MARK: &str = "FOREBAY_LAB";

/// The running processes of a lab.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LabRecord {
    /// The lab's id: its owner's process id and a number.
    pub id: String,
    /// PID of the process that created the lab.
    pub owner_pid: u32,
    /// PID of the keeper, which shuts the lab down and removes its files.
    pub keeper_pid: u32,
    /// PID of the hub's init process, outside the lab.
    pub hub_pid: u32,
    /// PID of each running node's init process, outside the lab.
    pub nodes: BTreeMap<String, u32>,
}

/// The configuration of a node's init process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeSpec {
    /// Host name.
    pub name: String,
    /// The lab's state folder.
    pub state: PathBuf,
    /// Bind mounts under `/run/lab`: the name there, the source directory, and whether it is read-only.
    pub binds: Vec<(String, PathBuf, bool)>,
    /// Names and addresses of all nodes, for `/etc/hosts`.
    pub hosts: Vec<(String, Ipv4Addr)>,
}

/// State folder of the lab with this id.
pub fn state_dir(id: &str) -> PathBuf {
    Path::new(STATE_PARENT).join(format!("{STATE_PREFIX}{id}"))
}

/// The directory of node `name` in the lab's state directory.
pub fn node_dir(state: &Path, name: &str) -> PathBuf {
    state.join("nodes").join(name)
}

/// Writes `value` as JSON and replaces the file atomically.
pub fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), LabError> {
    let text = serde_json::to_vec_pretty(value).expect("plain data is always JSON");
    let new = path.with_extension("new");
    std::fs::write(&new, text)
        .and_then(|()| std::fs::rename(&new, path))
        .context(|| format!("write {}", path.display()))
}

/// Reads a file written by [`write()`].
pub fn read<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<T, LabError> {
    let text = std::fs::read(path).context(|| format!("read {}", path.display()))?;
    serde_json::from_slice(&text).context(|| format!("parse {}", path.display()))
}
