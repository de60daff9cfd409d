//! The FUSE ceiling: an in-memory filesystem that replies immediately, behind the same FUSE session code as a Forebay
//! mount.
//!
//! No FUSE filesystem can be faster on this machine, whatever its servers do, so this caps any higher target. A variant
//! that reads its data over a TCP connection is the ceiling for filesystems whose data comes from another host.

use std::time::Duration;

use super::place::{Place, leave};
use super::quiet::IdleUsage;
use super::usage::running;
use crate::error::LabError;
use crate::node::{Node, own_program};
use crate::process::Daemon;
use crate::wait;

const PROGRAM: &str = "forebay-memory-fs";
/// The program name as the kernel truncates it in `/proc/<pid>/comm`.
const COMM: &str = "forebay-memory-";
const SOON: Duration = Duration::from_secs(30);

/// The in-memory filesystem, mounted on a node.
pub struct Fuse {
    label: &'static str,
    mount: String,
    folder: String,
    clients: [Node; 1],
    _daemon: Daemon,
}

impl Fuse {
    /// The report label of the FUSE ceiling.
    pub const LABEL: &'static str = "fuse_limit";
    /// The report label of the variant that reads its data over a TCP connection.
    pub const FAR: &'static str = "wire_limit";
    /// The variant that stores its data as Forebay does, with the least work.
    pub const FLOOR: &'static str = "floor";

    /// Starts the variant named by `label` on a node.
    pub fn start(node: &Node, label: &'static str) -> Result<Self, LabError> {
        let mount = format!("/mnt/{label}");
        let how: &[&str] = match label {
            Self::FAR => &["--far"],
            Self::FLOOR => &["--floor", crate::paths::DISK],
            _ => &[],
        };
        let at = mount.clone();
        let daemon =
            Daemon::start(node, label, move |node| Ok(own_program(node, PROGRAM)?.args(how.iter().copied()).arg(&at)))?;
        let fuse = Fuse { label, folder: format!("{mount}/bench"), mount, clients: [node.clone()], _daemon: daemon };
        fuse.mount(0)?;
        fuse.shell(&format!("mkdir -p {}", fuse.folder()))?;
        Ok(fuse)
    }

    /// Whether a benchmark group applies to this variant. The remaining groups depend on servers.
    pub fn has(&self, group: &str) -> bool {
        let names = ["rand", "md", "tree"];
        ["seq", "small"].contains(&group) || self.label == Self::LABEL && names.contains(&group)
    }

    /// Whether this variant is a ceiling for a metric. The TCP variant bounds only cold reads, since only they fetch
    /// remote data.
    pub fn limits(&self, metric: &str) -> bool {
        self.label == Self::LABEL || metric.ends_with("_cold")
    }
}

impl Place for Fuse {
    fn label(&self) -> &'static str {
        self.label
    }

    fn clients(&self) -> &[Node] {
        &self.clients
    }

    fn servers(&self) -> &[Node] {
        &[]
    }

    fn programs(&self) -> &'static [&'static str] {
        &[COMM]
    }

    fn rest(&self) -> IdleUsage {
        IdleUsage::default()
    }

    fn folder(&self) -> &str {
        &self.folder
    }

    /// Waits for the mount, which the daemon makes itself.
    fn mount(&self, client: usize) -> Result<(), LabError> {
        let node = &self.clients[client];
        wait::until("the filesystem in memory is mounted", SOON, || {
            let seen = node.command("mountpoint").arg(&self.mount).output()?;
            let runs = !running(node, self.programs())?.is_empty();
            Ok(if seen.status.success() && runs { wait::Seen::Yes(()) } else { wait::Seen::NotYet(seen.stdout) })
        })
    }

    fn unmount(&self, client: usize) -> Result<(), LabError> {
        leave()?;
        self.clients[client].command("umount").arg(&self.mount).run().map(drop)
    }
}
