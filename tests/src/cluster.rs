//! A Forebay storage cluster in a lab, with one `forebayd` on each storage host.
//!
//! The hosts are the lab's nodes `s1`, `s2`, …. A node that uses the cluster must be *equipped*, which installs the
//! cluster key or a credential, and creates the socket directory. Everything else is done as at a real site, with `forebay` and `mount`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::error::{Context, LabError};
use crate::lab::Lab;
use crate::node::{Node, NodeCommand, User, own_program};
use crate::process::Daemon;
use crate::wait;

/// The program that `/sbin/mount.forebay` is a link to.
pub const CLIENT_PROGRAM: &str = "forebay-client";
/// Where the filesystem is mounted on every node.
pub const MOUNT: &str = "/mnt/forebay";
/// Path of the cluster key on every equipped node.
pub const KEY: &str = "/etc/forebay/cluster.key";
/// Path of the master key, on every node that has the cluster key of an encrypted cluster.
pub const MASTER_KEY: &str = "/etc/forebay/master.key";
/// Port of every `forebayd`.
pub const PORT: u16 = 7000;
/// The state directory of `forebayd` on each host.
pub const DIR: &str = "/run/lab/disk/forebay";

const UP: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The default of [`ClusterSettings::trusted_network`], which the benchmark sets for all its clusters.
pub(crate) static TRUSTS_NETWORK: AtomicBool = AtomicBool::new(false);

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// Name of its filesystem.
    pub filesystem: String,
    /// The erasure code, as in `4+2`.
    pub code: String,
    /// Number of storage hosts that [`crate::Mounted`] starts.
    pub hosts: u32,
    /// Number of hosts, counted from the last, that are left out when the cluster is created.
    pub spare: usize,
    /// Number of metadata shards.
    pub shards: u16,
    /// Size of each host's single drive, in MiB.
    pub drive_mib: u64,
    /// The daemons' log filter (`FOREBAY_LOG`).
    pub log: String,
    /// Whether each host serves Prometheus metrics, on port 9440.
    pub metrics: bool,
    /// Whether the filesystem is encrypted.
    pub encrypt: bool,
    /// Whether the network is declared trusted, so that chunks are not encrypted.
    pub trusted_network: bool,
    /// The filesystem's organization, if that is not root.
    pub organization: Option<&'static str>,
}

impl ClusterSettings {
    /// Three hosts with a 2+1 code, for tests in which the geometry does not matter. The heartbeats of the default
    /// cluster alone take about a tenth of a core.
    pub fn small() -> Self {
        Self { code: "2+1".to_owned(), hosts: 3, shards: 4, drive_mib: 1024, ..Self::default() }
    }
}

impl Default for ClusterSettings {
    fn default() -> Self {
        ClusterSettings {
            filesystem: "demo".to_owned(),
            code: "4+2".to_owned(),
            hosts: 6,
            spare: 0,
            shards: 8,
            drive_mib: 2048,
            log: "info".to_owned(),
            metrics: false,
            encrypt: false,
            trusted_network: TRUSTS_NETWORK.load(Ordering::Relaxed),
            organization: None,
        }
    }
}

/// A running cluster. It stops when the lab ends, not when this value is dropped.
pub struct Cluster {
    settings: ClusterSettings,
    hosts: Vec<Node>,
    daemons: BTreeMap<String, Daemon>,
    key: String,
    master_key: Option<String>,
    /// The credentials of the nodes and of the stager, once the cluster is secured.
    credentials: Option<[String; 2]>,
}

impl Cluster {
    /// Starts a daemon on each storage host of the lab, and creates the cluster and its filesystem.
    pub fn start(lab: &Lab, settings: &ClusterSettings) -> Result<Self, LabError> {
        let cluster = Self::unformed(lab, settings)?;
        cluster.form()?;
        Ok(cluster)
    }

    /// Starts the daemons without creating a cluster.
    pub fn unformed(lab: &Lab, settings: &ClusterSettings) -> Result<Self, LabError> {
        let hosts: Vec<Node> = lab.names().iter().filter(|name| is_storage(name)).map(|name| lab.node(name)).collect();
        let first =
            hosts.first().ok_or_else(|| LabError::Lab("has no storage host: Builder::storage_hosts".to_owned()))?;
        let (key, daemons) = (generate_key(first, "cluster.key")?, BTreeMap::new());
        let master_key = settings.encrypt.then(|| generate_key(first, "master.key")).transpose()?;
        let mut cluster = Cluster { settings: settings.clone(), hosts, daemons, key, master_key, credentials: None };
        for node in cluster.hosts.clone() {
            cluster.equip(&node)?;
            let (drive_mib, log) = (settings.drive_mib, settings.log.clone());
            let metrics = settings.metrics.then(|| format!("--metrics={}:9440", node.address()));
            let recipe = move |node: &Node| Ok(forebayd(node, drive_mib, &log)?.args(&metrics));
            let daemon = Daemon::start(&node, "forebayd", recipe)?;
            cluster.daemons.insert(node.name().to_owned(), daemon);
        }
        cluster.daemons.values().try_for_each(|daemon| daemon.wait_log("listening", UP))?;
        Ok(cluster)
    }

    /// Creates the cluster and its filesystem.
    pub fn form(&self) -> Result<(), LabError> {
        self.form_without_filesystem()?;
        let mut create = vec!["fs", "create", self.filesystem()];
        create.extend(self.settings.encrypt.then_some("--encrypt"));
        if let Some(name) = self.settings.organization {
            self.ask(&["org", "create", name, "--capacity", "1TiB"])?;
            create.extend(["--org", name, "--capacity", "100GiB"]);
        }
        self.forebay(&self.hosts[0])?.args(create).run()?;
        Ok(())
    }

    /// Creates only the cluster.
    pub fn form_without_filesystem(&self) -> Result<(), LabError> {
        let settings = &self.settings;
        let create = own_program(&self.hosts[0], "forebay")?
            .args(["--key", KEY, "cluster", "create", "--name", "lab", "--ec", &settings.code, "--shards"])
            .arg(settings.shards.to_string());
        let addresses = self.addresses();
        create.args(&addresses[..addresses.len() - settings.spare]).deadline(QUERY_TIMEOUT).run()?;
        if settings.trusted_network {
            self.ask(&["cluster", "auth", "open"])?;
        }
        Ok(())
    }

    /// Creates credentials and ends the nodes' use of the key, as a new site does. From now on only storage hosts get the cluster key.
    pub fn secure(&mut self) -> Result<(), LabError> {
        self.ask(&["credential", "init", self.filesystem(), "--dir", crate::paths::DISK])?;
        self.ask(&["cluster", "auth", "enforce"])?;
        self.credentials = Some([self.credential_file("nodes")?, self.credential_file("stager")?]);
        Ok(())
    }

    fn credential_file(&self, name: &str) -> Result<String, LabError> {
        let path = self.hosts[0].disk().join(format!("{name}.key"));
        std::fs::read_to_string(&path).context(|| format!("read {}", path.display()))
    }

    /// Creates a node credential, by default without any rule, and installs it on a node.
    pub fn equip_with_credential(&self, node: &Node, name: &str, flags: &[&str]) -> Result<(), LabError> {
        let file = format!("{}/{name}.key", crate::paths::DISK);
        self.ask(&[&["credential", "create", name, "--role", "node", "--file", &file], flags].concat())?;
        Self::install_key(node, &self.credential_file(name)?)
    }

    /// Installs the key file and the socket directory on a node. Call it again after the node loses power.
    pub fn equip(&self, node: &Node) -> Result<(), LabError> {
        let credentials = self.credentials.as_ref().filter(|_| !is_storage(node.name()));
        if let Some(text) = self.master_key.as_ref().filter(|_| credentials.is_none()) {
            Self::install_secret(node, MASTER_KEY, text)?;
        }
        let is_controller = node.name() == crate::lab::CONTROLLER;
        Self::install_key(node, credentials.map_or(&self.key, |both| &both[usize::from(is_controller)]))
    }

    /// Installs a key file and the socket directory on a node.
    pub fn install_key(node: &Node, text: &str) -> Result<(), LabError> {
        Self::install_secret(node, KEY, text)
    }

    /// Replaces a file that only root can read.
    pub fn install_secret(node: &Node, path: &str, text: &str) -> Result<(), LabError> {
        let install = format!(
            "mkdir -p /etc/forebay /run/forebay && install -m 600 /dev/stdin {path}.new && mv {path}.new {path}"
        );
        node.command("/bin/bash").args(["-euc", &install]).input(text).run()?;
        Ok(())
    }

    /// The storage hosts, in order.
    pub fn hosts(&self) -> &[Node] {
        &self.hosts
    }

    /// Name of the filesystem.
    pub fn filesystem(&self) -> &str {
        &self.settings.filesystem
    }

    /// `ip:port` of each host, in order.
    pub fn addresses(&self) -> Vec<String> {
        self.hosts.iter().map(|node| format!("{}:{PORT}", node.address())).collect()
    }

    /// The `forebayd` of a host. Panics on an unknown host, which is a bug in the test.
    pub fn daemon(&mut self, host: &str) -> &mut Daemon {
        self.daemons.get_mut(host).unwrap_or_else(|| panic!("no storage host {host}"))
    }

    /// Kills the daemons of these hosts with SIGKILL.
    pub fn kill(&mut self, hosts: &[&str]) -> Result<(), LabError> {
        hosts.iter().try_for_each(|host| self.daemon(host).kill().map(|_| ()))
    }

    /// Kills the daemons of these hosts if they run, starts them again and waits until they listen.
    pub fn restart(&mut self, hosts: &[&str]) -> Result<(), LabError> {
        let listening = |daemon: &Daemon| daemon.log_text().matches("listening").count();
        for host in hosts {
            let daemon = self.daemon(host);
            let before = listening(daemon);
            daemon.restart()?;
            daemon.wait_ready(UP, || listening(daemon) > before)?;
        }
        Ok(())
    }

    /// Restarts a host's daemon, from now on with more arguments.
    pub fn restart_with(&mut self, host: &str, args: &'static [&str]) -> Result<(), LabError> {
        self.kill(&[host])?;
        let (node, drive_mib, log) =
            (self.daemon(host).node().clone(), self.settings.drive_mib, self.settings.log.clone());
        let before = self.daemon(host).log_text().matches("listening").count();
        let daemon = Daemon::start(&node, "forebayd", move |node| Ok(forebayd(node, drive_mib, &log)?.args(args)))?;
        daemon.wait_ready(UP, || daemon.log_text().matches("listening").count() > before)?;
        self.daemons.insert(host.to_owned(), daemon);
        Ok(())
    }

    /// `ip:port` of a host. Panics on an unknown host.
    pub fn address_of(&self, host: &str) -> String {
        let place = self.hosts.iter().position(|node| node.name() == host);
        self.addresses().swap_remove(place.unwrap_or_else(|| panic!("no storage host {host}")))
    }

    /// Names of all hosts.
    pub fn names(&self) -> Vec<String> {
        self.hosts.iter().map(|node| node.name().to_owned()).collect()
    }

    /// A `forebay` command for an equipped node, with the cluster's addresses and key already set.
    pub fn forebay(&self, node: &Node) -> Result<NodeCommand, LabError> {
        Ok(own_program(node, "forebay")?
            .args(["--hosts", &self.addresses().join(","), "--key", KEY])
            .deadline(QUERY_TIMEOUT))
    }

    /// Runs `forebay --json args…` on the first host and parses its output.
    pub fn ask(&self, args: &[&str]) -> Result<Value, LabError> {
        let said = self.forebay(&self.hosts[0])?.arg("--json").args(args).run()?;
        serde_json::from_str(&said).context(|| format!("parse the output of `forebay {}`: {said}", args.join(" ")))
    }

    /// `mount -t forebay` on a node, with more options in the form `,key=value`.
    pub fn mount_command(&self, node: &Node, options: &str) -> NodeCommand {
        let source = format!("{}/{}", self.addresses().join(","), self.settings.filesystem);
        let log = format!("{}/{}-forebay-client.log", crate::paths::LOG, node.name());
        let script =
            format!("mkdir -p {MOUNT} && exec mount -t forebay {source} {MOUNT} -o key={KEY},log={log}{options}");
        node.command("/bin/bash").args(["-euc", &script]).deadline(QUERY_TIMEOUT)
    }

    /// Equips a node and mounts the filesystem on it.
    pub fn mount(&self, node: &Node) -> Result<(), LabError> {
        self.equip(node)?;
        self.mount_command(node, "").run()?;
        Ok(())
    }

    /// Mounts the filesystem a second time on a node, as a separate client. Returns the new mount point.
    pub fn mount_again(&self, node: &Node) -> Result<String, LabError> {
        let second = format!("{MOUNT}-again");
        let source = format!("{}/{}", self.addresses().join(","), self.settings.filesystem);
        let log = format!("{}/{}-forebay-client-again.log", crate::paths::LOG, node.name());
        let options = format!("key={KEY},log={log},node_socket=none,name={}-again", node.name());
        let script = format!("mkdir -p {second} && exec mount -t forebay {source} {second} -o {options}");
        node.command("/bin/bash").args(["-euc", &script]).deadline(QUERY_TIMEOUT).run()?;
        Ok(second)
    }

    /// Unmounts the filesystem, which flushes all its data.
    pub fn unmount(&self, node: &Node) -> Result<(), LabError> {
        node.command("umount").arg(MOUNT).deadline(QUERY_TIMEOUT).run()?;
        Ok(())
    }

    /// Waits until the cluster reports exactly these hosts as down.
    pub fn wait_down(&self, down: &[&str], deadline: Duration) -> Result<(), LabError> {
        wait::until(&format!("the hosts that are down are {down:?}"), deadline, || {
            let seen = self.down()?;
            Ok(if seen == down { wait::Seen::Yes(()) } else { wait::Seen::NotYet(format!("{seen:?}")) })
        })
    }

    /// The sorted names of the hosts that the cluster reports as down.
    pub fn down(&self) -> Result<Vec<String>, LabError> {
        let status = self.ask(&["status"])?;
        let hosts = status["hosts"].as_array().cloned().unwrap_or_default();
        let is_down = |host: &&Value| host["up"].as_bool() == Some(false);
        let names = hosts.iter().filter(is_down).filter_map(|host| host["name"].as_str());
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    /// The path of a host's drive file outside the lab.
    pub fn drive(&self, host: &str) -> PathBuf {
        let node =
            self.hosts.iter().find(|node| node.name() == host).unwrap_or_else(|| panic!("no storage host {host}"));
        node.disk().join("drive0")
    }

    /// Runs a shell script on a mounted node as alice, in her directory on the mount.
    pub fn as_alice(&self, node: &Node, script: &str) -> Result<String, LabError> {
        let mine = format!("{MOUNT}/alice");
        node.shell(&User::root(), &format!("test -d {mine} || install -d -o alice -g alice {mine}"))?;
        node.command("/bin/bash")
            .args(["-euo", "pipefail", "-c", script])
            .user(&User::alice())
            .current_dir(mine)
            .deadline(LONG)
            .run()
    }
}

/// Timeout for a script on a mount.
const LONG: Duration = Duration::from_secs(300);

/// Writes a new key to a node's disk, and returns the file's text.
fn generate_key(node: &Node, name: &str) -> Result<String, LabError> {
    own_program(node, "forebay")?
        .args(["cluster", "keygen"])
        .arg(PathBuf::from(crate::paths::DISK).join(name))
        .run()?;
    let outside = node.disk().join(name);
    std::fs::read_to_string(&outside).context(|| format!("read {}", outside.display()))
}

fn forebayd(node: &Node, drive_mib: u64, log: &str) -> Result<NodeCommand, LabError> {
    Ok(own_program(node, "forebayd")?
        .args(["--dir", DIR, "--name", node.name(), "--key", KEY])
        .args(["--listen", &format!("{}:{PORT}", node.address())])
        .args(["--drive", &format!("{}/drive0:{drive_mib}MiB", crate::paths::DISK)])
        .env("FOREBAY_LOG", log))
}

fn is_storage(name: &str) -> bool {
    name.strip_prefix('s').is_some_and(|number| number.parse::<u32>().is_ok())
}
