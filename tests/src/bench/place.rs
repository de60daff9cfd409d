//! The filesystem under test, seen as a directory in which clients work.
//!
//! Each benchmark group runs on any [`Place`]: Forebay, a baseline or the local disk. The first client is always
//! mounted, and the others only while a metric needs them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Advice, fadvise, syncfs};

use super::quiet::IdleUsage;
use super::usage::running;
use crate::error::{Context, LabError};
use crate::node::{Node, User};
use crate::paths;
use crate::wait::{self, Seen};

/// Timeout for a client daemon to exit after its unmount.
const EXIT: Duration = Duration::from_secs(60);

/// A filesystem under test, with its benchmark directory.
pub trait Place {
    /// Its label in the report.
    fn label(&self) -> &'static str;

    /// The nodes that can mount it. Each is a separate client.
    fn clients(&self) -> &[Node];

    /// The server nodes. Every process on them counts as server usage.
    fn servers(&self) -> &[Node];

    /// Program names of the client daemon. Other processes on a client node are not counted.
    fn programs(&self) -> &'static [&'static str];

    /// The path of the benchmark directory on a mounted client.
    fn folder(&self) -> &str;

    /// The current values of the servers' cost counters.
    fn counters(&self) -> Result<Vec<Counter>, LabError> {
        Ok(Vec::new())
    }

    /// The daemons' resource usage when idle.
    fn rest(&self) -> IdleUsage;

    /// Describes the work that clients have not yet sent to the servers. Returns `None` if there is none, or if it is
    /// unknown.
    fn left_to_do(&self) -> Result<Option<String>, LabError> {
        Ok(None)
    }

    /// Creates a private directory for one client and returns its path on a mounted client. If the filesystem shards
    /// its namespace, each client's directory goes to a different shard, as far as there are enough.
    fn apart(&self, name: &str, client: usize) -> Result<String, LabError> {
        let folder = format!("{}/{name}/{client}", self.folder());
        self.shell(&format!("mkdir -p {folder}"))?;
        Ok(folder)
    }

    /// Mounts the filesystem on a client.
    fn mount(&self, client: usize) -> Result<(), LabError>;

    /// Unmounts a client, which flushes all its data. The client daemon has exited when this returns.
    fn unmount(&self, client: usize) -> Result<(), LabError>;

    /// Drops the first client's caches and the servers' page cache.
    fn forget(&self) -> Result<(), LabError> {
        leave()?;
        self.unmount(0)?;
        self.servers().iter().try_for_each(|node| drop_pages(&node.disk()))?;
        self.mount(0)
    }

    /// The path by which this machine reaches the benchmark directory through a mounted client.
    fn outside(&self, client: usize) -> Result<PathBuf, LabError> {
        outside(&self.clients()[client], self.folder())
    }

    /// Runs a shell script on the first client.
    fn shell(&self, script: &str) -> Result<String, LabError> {
        self.clients()[0].shell(&User::root(), script)
    }
}

/// Runs `work` while the second client is mounted too.
pub fn on_two_mounts<T>(place: &dyn Place, work: impl FnOnce() -> Result<T, LabError>) -> Result<T, LabError> {
    place.mount(1)?;
    let done = work()?;
    leave()?;
    place.unmount(1)?;
    // The next metric would otherwise ask an exiting daemon for its status.
    wait::until("the second client's daemon has ended", EXIT, || {
        let left = running(&place.clients()[1], place.programs())?;
        Ok(if left.is_empty() { Seen::Yes(()) } else { Seen::NotYet(format!("processes {left:?}")) })
    })?;
    Ok(done)
}

/// Runs `work` on a new mount of the second client, after dropping the servers' page cache. `work` sees that client as
/// the first one. The client that wrote stays mounted and keeps its leases, as in a job on several nodes.
///
/// A filesystem without servers has no second client, so its caches are dropped instead.
pub fn on_other_mount<T>(
    place: &dyn Place,
    work: impl FnOnce(&dyn Place) -> Result<T, LabError>,
) -> Result<T, LabError> {
    if place.servers().is_empty() {
        place.forget()?;
        return work(place);
    }
    place.servers().iter().try_for_each(|node| drop_pages(&node.disk()))?;
    let clients = [place.clients()[1].clone(), place.clients()[0].clone()];
    on_two_mounts(place, || work(&Swapped { place, clients }))
}

/// A filesystem's first two clients, in reverse order.
struct Swapped<'a> {
    place: &'a dyn Place,
    clients: [Node; 2],
}

impl Place for Swapped<'_> {
    fn label(&self) -> &'static str {
        self.place.label()
    }

    fn clients(&self) -> &[Node] {
        &self.clients
    }

    fn servers(&self) -> &[Node] {
        self.place.servers()
    }

    fn programs(&self) -> &'static [&'static str] {
        self.place.programs()
    }

    fn folder(&self) -> &str {
        self.place.folder()
    }

    fn counters(&self) -> Result<Vec<Counter>, LabError> {
        self.place.counters()
    }

    fn rest(&self) -> IdleUsage {
        self.place.rest()
    }

    fn left_to_do(&self) -> Result<Option<String>, LabError> {
        self.place.left_to_do()
    }

    fn mount(&self, client: usize) -> Result<(), LabError> {
        self.place.mount(1 - client)
    }

    fn unmount(&self, client: usize) -> Result<(), LabError> {
        self.place.unmount(1 - client)
    }
}

/// A cumulative server counter.
#[derive(Clone, Debug, PartialEq)]
pub struct Counter {
    /// Suffix of the metric's name.
    pub name: &'static str,
    /// The metric's unit per operation, and its unit per GiB.
    pub units: (&'static str, &'static str),
    /// The current value.
    pub count: f64,
    /// The current value of the divisor. If `None`, the count is divided by the number of operations or GiB.
    pub of: Option<f64>,
}

/// Converts a path on a node to the path by which this machine reaches it.
pub fn outside(node: &Node, path: &str) -> Result<PathBuf, LabError> {
    Ok(node.root()?.join(path.trim_start_matches('/')))
}

/// The local disk. It is always mounted, and its clients are just concurrent threads.
pub struct Local {
    clients: Vec<Node>,
    folder: String,
}

impl Local {
    /// The report label of the local disk.
    pub const LABEL: &'static str = "local";

    /// Creates the benchmark directory on a node's disk, for `clients` clients.
    pub fn of(node: &Node, clients: usize) -> Result<Self, LabError> {
        let local = Local { clients: vec![node.clone(); clients], folder: format!("{}/bench", paths::DISK) };
        local.shell(&format!("mkdir -p {}", local.folder))?;
        Ok(local)
    }
}

impl Place for Local {
    fn label(&self) -> &'static str {
        Self::LABEL
    }

    fn clients(&self) -> &[Node] {
        &self.clients
    }

    fn servers(&self) -> &[Node] {
        &[]
    }

    fn programs(&self) -> &'static [&'static str] {
        &[]
    }

    fn rest(&self) -> IdleUsage {
        IdleUsage::default()
    }

    fn folder(&self) -> &str {
        &self.folder
    }

    fn mount(&self, _client: usize) -> Result<(), LabError> {
        Ok(())
    }

    fn unmount(&self, _client: usize) -> Result<(), LabError> {
        Ok(())
    }

    fn forget(&self) -> Result<(), LabError> {
        leave()?;
        drop_pages(&self.clients[0].disk().join("bench"))
    }
}

/// Changes the working directory to `/`, so that the filesystem under test can be unmounted.
pub fn leave() -> Result<(), LabError> {
    std::env::set_current_dir("/").context(|| "leave the folder".to_owned())
}

/// Flushes the files under a directory and drops their page cache.
///
/// Works file by file, because dropping all of the machine's caches would slow down everything else on it.
fn drop_pages(folder: &Path) -> Result<(), LabError> {
    let failed = |path: &Path| {
        let path = path.display().to_string();
        move || format!("drop the cached pages of {path}")
    };
    let dir = File::open(folder).context(failed(folder))?;
    syncfs(&dir).context(failed(folder))?;
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        // A server may delete an entry after it was listed.
        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            let (path, kind) = (entry.path(), entry.file_type().context(failed(&folder))?);
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file()
                && let Ok(file) = File::open(&path)
            {
                fadvise(&file, 0, None, Advice::DontNeed).context(failed(&path))?;
            }
        }
    }
    Ok(())
}
