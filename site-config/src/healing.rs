//! `[mount]` and `[breaker]`: how the hooks keep a node mounted, and when a node is drained.

use serde::{Deserialize, Serialize};

use crate::schema::{Rdma, SiteConfig};
use crate::value::{DatasetMount, Seconds};

/// `[mount]`: the mount of compute nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Mount {
    /// Whether the Prolog mounts the filesystem if it is not mounted or its client has died.
    pub auto: bool,
    /// Whether every job needs the mount. Otherwise only jobs with directives do.
    pub required: bool,
    /// Whether the Epilog unmounts after a node's last job.
    pub unmount_idle: bool,
    /// More mount options, separated by commas.
    pub options: String,
}

impl Default for Mount {
    fn default() -> Self {
        Self { auto: true, required: true, unmount_idle: false, options: String::new() }
    }
}

/// `[breaker]`: the circuit breaker that keeps a shared fault from draining many nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Breaker {
    /// How long a fault and a drain are counted.
    pub window: Seconds,
    /// Maximum number of nodes that are drained within the window; 0 never drains.
    pub max_drains: u32,
    /// A fault that this many nodes report within the window is shared, and drains no more of them.
    pub same_cause: u32,
}

impl Default for Breaker {
    fn default() -> Self {
        Self { window: Seconds(600), max_drains: 5, same_cause: 3 }
    }
}

impl SiteConfig {
    /// The source of a compute node's mount, as in `st1:7440,st2:7440/scratch`.
    pub fn mount_source(&self) -> String {
        let hosts: Vec<String> = self.storage.hosts.iter().map(ToString::to_string).collect();
        format!("{}/{}", hosts.join(","), self.storage.filesystem)
    }

    /// The options of a compute node's mount, separated by commas.
    pub fn mount_options(&self) -> String {
        let (key, socket) = (self.storage.key_file.display(), self.socket.node.display());
        let datasets = match &self.bypass.dataset_mount {
            DatasetMount::Auto => String::new(),
            other => format!(",datasets={}", String::from(other.clone())),
        };
        let rdma = match self.bypass.rdma {
            Rdma::Auto => "",
            Rdma::Off => ",rdma=off",
            Rdma::Require => ",rdma=require",
        };
        let metrics = self.metrics.at(self.metrics.client_port).map(|at| format!(",metrics={at}")).unwrap_or_default();
        let comma = if self.mount.options.is_empty() { "" } else { "," };
        format!("key={key},node_socket={socket}{datasets}{rdma}{metrics}{comma}{}", self.mount.options)
    }
}

/// The keys of both sections that cannot work: section, key, cause and remedy.
pub(crate) fn impossible(config: &SiteConfig) -> Vec<(&'static str, &'static str, &'static str, &'static str)> {
    let (mount, breaker) = (&config.mount, &config.breaker);
    let is_special = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '"' | '\'' | '\\' | '%' | '$' | '#');
    let checks = [
        (
            mount.options.contains(is_special),
            ("mount", "options", "the options cannot be used", "write them without blanks, quotes, %, $ and #"),
        ),
        (
            mount.unmount_idle && !mount.auto,
            ("mount", "unmount_idle", "nothing would mount for the next job", "set auto = true"),
        ),
        (breaker.window.0 < 60, ("breaker", "window", "too short to count faults", "write at least \"1m\"")),
        (breaker.same_cause < 2, ("breaker", "same_cause", "one node is no shared fault", "write at least 2")),
    ];
    checks.into_iter().filter_map(|(wrong, fault)| wrong.then_some(fault)).collect()
}
