//! Baseline filesystems ("peers") from Debian packages, each with six servers and some clients in its own lab.
//!
//! A baseline is deployed like Forebay: one node per server with data on that node's disk, separate client nodes, and
//! redundancy that survives the loss of two servers. All its state is inside the lab and is removed however the lab
//! ends.

mod ceph;
mod gluster;
mod mfs;
pub mod packages;

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::place::Place;
use super::quiet::IdleUsage;
use super::usage;
use crate::error::LabError;
use crate::keeper;
use crate::lab::Lab;
use crate::node::{Node, User};
use crate::wait::{self, Seen};

/// The mount point on the clients.
const MOUNT: &str = "/mnt/peer";
const FOLDER: &str = "/mnt/peer/bench";
const SERVERS: u32 = 6;
/// Timeout for each startup step.
const STEP: Duration = Duration::from_secs(120);
const UNMOUNTED: Duration = Duration::from_secs(60);
/// Lines of each log that are shown after a failure.
const TAIL: usize = 4;

/// A baseline filesystem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// GlusterFS, one volume dispersed 4+2.
    Gluster,
    /// MooseFS, three copies: its free version has no erasure code.
    Mfs,
    /// CephFS, metadata in three copies, data erasure-coded 4+2.
    Ceph,
}

impl Peer {
    /// All baselines.
    pub const ALL: [Peer; 3] = [Peer::Gluster, Peer::Mfs, Peer::Ceph];

    /// The name used on the command line and in the report.
    pub fn label(self) -> &'static str {
        match self {
            Peer::Gluster => "gluster",
            Peer::Mfs => "mfs",
            Peer::Ceph => "ceph",
        }
    }

    /// Looks up a baseline by its label.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|peer| peer.label() == name)
    }

    /// Installs any of its packages that are missing.
    pub fn install(self) -> Result<(), LabError> {
        packages::install(match self {
            Peer::Gluster => &gluster::PACKAGES,
            Peer::Mfs => &mfs::PACKAGES,
            Peer::Ceph => &ceph::PACKAGES,
        })
    }

    fn programs(self) -> &'static [&'static str] {
        match self {
            Peer::Gluster => &gluster::CLIENT,
            Peer::Mfs => &mfs::CLIENT,
            Peer::Ceph => &ceph::CLIENT,
        }
    }
}

/// The lab and the nodes on which a baseline runs.
struct Stage {
    lab: Lab,
    servers: Vec<Node>,
    clients: Vec<Node>,
}

impl Stage {
    fn start(clients: usize) -> Result<Self, LabError> {
        let names: Vec<String> = (1..=clients).map(|number| format!("c{number}")).collect();
        let builder = Lab::builder().storage_hosts(SERVERS);
        let lab = names.iter().fold(builder, |builder, name| builder.node(name)).start()?;
        let servers = (1..=SERVERS).map(|number| lab.node(&format!("s{number}"))).collect();
        let clients = names.iter().map(|name| lab.node(name)).collect();
        Ok(Stage { lab, servers, clients })
    }

    /// The server that the other nodes contact first.
    fn first(&self) -> &Node {
        &self.servers[0]
    }

    /// Adds the tail of each log to an error.
    fn explain(&self, error: LabError) -> LabError {
        LabError::Peer { error: Box::new(error), logs: tails(&self.lab.logs()) }
    }
}

/// A running baseline, mounted on its first client.
pub struct Running {
    peer: Peer,
    stage: Stage,
    rest: IdleUsage,
}

impl Running {
    /// Starts a baseline with `clients` clients.
    pub fn start(peer: Peer, clients: usize) -> Result<Self, LabError> {
        let mut running = Running { peer, stage: Stage::start(clients)?, rest: IdleUsage::default() };
        running.serve().map_err(|error| running.explain(error))?;
        running.rest = IdleUsage::of(&running)?;
        Ok(running)
    }

    fn serve(&self) -> Result<(), LabError> {
        match self.peer {
            Peer::Gluster => gluster::serve(&self.stage)?,
            Peer::Mfs => mfs::serve(&self.stage)?,
            Peer::Ceph => ceph::serve(&self.stage)?,
        }
        self.mount(0)?;
        match self.peer {
            Peer::Gluster => {}
            Peer::Mfs => mfs::set_copies(&self.stage.clients[0])?,
            Peer::Ceph => ceph::set_layout(&self.stage)?,
        }
        self.shell(&format!("mkdir -p {FOLDER}")).map(drop)
    }

    /// Adds the tail of each daemon's log to an error.
    pub fn explain(&self, error: LabError) -> LabError {
        self.stage.explain(error)
    }

    /// Shuts down the baseline and its lab. Servers may hold several files for every file ever created, because MooseFS
    /// frees them slowly. Deleting them takes time proportional to their number, so it is done here, on all disks
    /// concurrently, and does not count against the lab's shutdown timeout.
    pub fn end(self) -> Result<(), LabError> {
        let Stage { lab, servers, .. } = self.stage;
        // Stop the clients first, so that none waits for a dead server.
        lab.names().iter().rev().try_for_each(|name| lab.power_fail(name))?;
        let disks: Vec<_> = servers.iter().map(Node::disk).collect();
        std::thread::scope(|scope| {
            let threads: Vec<_> = disks.iter().map(|disk| scope.spawn(|| keeper::remove(disk))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("removing files does not panic"))
        })?;
        lab.end()
    }
}

impl Place for Running {
    fn label(&self) -> &'static str {
        self.peer.label()
    }

    fn clients(&self) -> &[Node] {
        &self.stage.clients
    }

    fn servers(&self) -> &[Node] {
        &self.stage.servers
    }

    fn programs(&self) -> &'static [&'static str] {
        self.peer.programs()
    }

    fn rest(&self) -> IdleUsage {
        self.rest
    }

    fn folder(&self) -> &str {
        FOLDER
    }

    fn mount(&self, client: usize) -> Result<(), LabError> {
        let node = &self.stage.clients[client];
        node.shell(&User::root(), &format!("mkdir -p {MOUNT}"))?;
        match self.peer {
            Peer::Gluster => gluster::mount(node),
            Peer::Mfs => mfs::mount(node),
            Peer::Ceph => ceph::mount(node),
        }?;
        node.command("mountpoint").args(["-q", MOUNT]).run().map(drop)
    }

    fn unmount(&self, client: usize) -> Result<(), LabError> {
        let node = &self.stage.clients[client];
        node.command("umount").arg(MOUNT).deadline(UNMOUNTED).run()?;
        wait::until("the client's daemon has ended", UNMOUNTED, || {
            let left = usage::running(node, self.programs())?;
            Ok(if left.is_empty() { Seen::Yes(()) } else { Seen::NotYet(format!("processes {left:?}")) })
        })
    }
}

/// The last lines of every log under a directory.
fn tails(folder: &Path) -> String {
    let (mut folders, mut logs) = (vec![folder.to_owned()], Vec::new());
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if path.is_dir() { folders.push(path) } else { logs.push(path) }
        }
    }
    logs.sort();
    let tail = |path: &Path| {
        let text = String::from_utf8_lossy(&fs::read(path).ok()?).into_owned();
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        let name = path.trim_prefix(folder).display();
        let last = lines[lines.len().saturating_sub(TAIL)..].iter();
        Some(last.map(|line| format!("{name}: {line}\n")).collect::<String>())
    };
    logs.iter().filter_map(|path| tail(path)).collect()
}

#[cfg(test)]
#[path = "mod_tests.rs"]
mod tests;
