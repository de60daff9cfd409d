//! Sections and keys of `site.toml`, with their defaults.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::access::{AccessRule, Remote};
use crate::cache::{Cache, Limits, Prestage};
use crate::error::SiteError;
use crate::value::{Backoff, DatasetMount, Endpoint, Retries, Seconds, SlurmVersion};

/// The contents of `site.toml`, with defaults filled in.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteConfig {
    /// Version of this schema; [`SiteConfig::SCHEMA`] is the only one.
    pub schema: u32,
    /// `[cluster]`
    pub cluster: Cluster,
    /// `[storage]`
    pub storage: Storage,
    /// `[socket]`
    #[serde(default)]
    pub socket: Socket,
    /// `[store]`
    #[serde(default)]
    pub store: Store,
    /// `[slurm]`
    #[serde(default)]
    pub slurm: Slurm,
    /// `[gate]`
    #[serde(default)]
    pub gate: Gate,
    /// `[stage_in]`
    #[serde(default)]
    pub stage_in: StageIn,
    /// `[stage_out]`
    #[serde(default)]
    pub stage_out: StageOut,
    /// `[cache]`
    #[serde(default)]
    pub cache: Cache,
    /// `[limits]`
    #[serde(default)]
    pub limits: Limits,
    /// `[[prestage]]`
    #[serde(default)]
    pub prestage: Vec<Prestage>,
    /// `[flush]`
    #[serde(default)]
    pub flush: Flush,
    /// `[node]`
    #[serde(default)]
    pub node: Node,
    /// `[notify]`
    #[serde(default)]
    pub notify: Notify,
    /// `[paths]`
    #[serde(default)]
    pub paths: Paths,
    /// `[bypass]`
    #[serde(default)]
    pub bypass: Bypass,
    /// `[remote]`
    #[serde(default)]
    pub remote: Remote,
    /// `[[access]]`
    #[serde(default)]
    pub access: Vec<AccessRule>,
    /// `[shared_tier."URL"]`
    #[serde(default)]
    pub shared_tier: std::collections::BTreeMap<String, crate::SharedTier>,
    /// `[mount]`
    #[serde(default)]
    pub mount: crate::Mount,
    /// `[admin]`
    #[serde(default)]
    pub admin: crate::Admin,
    /// `[metrics]`
    #[serde(default)]
    pub metrics: crate::Metrics,
    /// `[breaker]`
    #[serde(default)]
    pub breaker: crate::Breaker,
    /// `[[path_rule]]`
    #[serde(default)]
    pub path_rule: Vec<crate::PathRule>,
    /// `[workspace]`
    #[serde(default)]
    pub workspace: crate::Workspaces,
    /// `[ldap]`
    #[serde(default)]
    pub ldap: crate::Ldap,
    /// `[[ldap_role]]`
    #[serde(default)]
    pub ldap_role: Vec<crate::LdapRole>,
    /// `[[io_limit]]`
    #[serde(default)]
    pub io_limit: Vec<crate::IoLimit>,
    /// `[s3]`
    #[serde(default)]
    pub s3: crate::S3,
    /// `[[share]]`
    #[serde(default)]
    pub share: Vec<crate::Share>,
    /// `[gateways]`
    #[serde(default)]
    pub gateways: crate::Gateways,
    /// `[job_keep]`
    #[serde(default)]
    pub job_keep: JobKeep,
}

impl SiteConfig {
    /// The schema this release reads.
    pub const SCHEMA: u32 = 1;
    /// The maximum size of the file, in MiB.
    pub const MAX_MIB: u64 = 1;
    /// The default path of the file.
    pub const DEFAULT_PATH: &'static str = "/etc/forebay/site.toml";
    /// Environment variable that names another file; for tests and for several clusters on one host.
    pub const PATH_VARIABLE: &'static str = "FOREBAY_SITE";

    /// Reads and checks the file at `path`.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, SiteError> {
        let path = path.as_ref();
        let bytes =
            forebay_program::input::read_limited(path, Self::MAX_MIB).map_err(|e| SiteError::of_read(path, e))?;
        Self::parse(&crate::check::decode(&bytes, path)?, path)
    }

    /// Reads and checks `text`; `path` is only for messages.
    pub fn parse(text: &str, path: &Path) -> Result<Self, SiteError> {
        crate::check::parse(text, path)
    }

    /// Returns the file to read by default: the value of [`Self::PATH_VARIABLE`], or else [`Self::DEFAULT_PATH`].
    pub fn default_path() -> PathBuf {
        std::env::var_os(Self::PATH_VARIABLE).map_or_else(|| PathBuf::from(Self::DEFAULT_PATH), PathBuf::from)
    }

    /// Returns the path of the dataset mount on compute nodes; `None` if the site has turned it off.
    pub fn dataset_mount(&self) -> Option<PathBuf> {
        match &self.bypass.dataset_mount {
            DatasetMount::Auto => {
                let mut path = self.node.mount.components().as_path().as_os_str().to_owned();
                path.push("-datasets");
                Some(path.into())
            }
            DatasetMount::Off => None,
            DatasetMount::At(path) => Some(path.clone()),
        }
    }

    /// Every path, with its section and key.
    pub(crate) fn every_path(&self) -> Vec<(&'static str, &'static str, &Path)> {
        let mut paths: Vec<(_, _, &Path)> = vec![
            ("storage", "key_file", &self.storage.key_file),
            ("socket", "stagerd", &self.socket.stagerd),
            ("socket", "node", &self.socket.node),
            ("store", "journal", &self.store.journal),
            ("slurm", "squeue", &self.slurm.squeue),
            ("slurm", "scontrol", &self.slurm.scontrol),
            ("slurm", "conf", &self.slurm.conf),
            ("node", "mount", &self.node.mount),
            ("paths", "libexec", &self.paths.libexec),
            ("paths", "spank", &self.paths.spank),
            ("paths", "bin", &self.paths.bin),
            ("bypass", "library", &self.bypass.library),
            ("remote", "munge", &self.remote.munge),
            ("admin", "certificate", &self.admin.certificate),
            ("admin", "key", &self.admin.key),
            ("admin", "tokens", &self.admin.tokens),
            ("admin", "state", &self.admin.state),
        ];
        if let DatasetMount::At(path) = &self.bypass.dataset_mount {
            paths.push(("bypass", "dataset_mount", path));
        }
        paths
    }

    /// Returns the default configuration. Keys without a default are empty.
    pub(crate) fn blank() -> Self {
        Self {
            schema: Self::SCHEMA,
            cluster: Cluster { name: String::new(), slurm: SlurmVersion::default() },
            storage: Storage { hosts: Vec::new(), filesystem: String::new(), key_file: default_key_file() },
            socket: Socket::default(),
            store: Store::default(),
            slurm: Slurm::default(),
            gate: Gate::default(),
            stage_in: StageIn::default(),
            stage_out: StageOut::default(),
            cache: Cache::default(),
            limits: Limits::default(),
            prestage: Vec::new(),
            flush: Flush::default(),
            node: Node::default(),
            notify: Notify::default(),
            paths: Paths::default(),
            bypass: Bypass::default(),
            remote: Remote::default(),
            access: Vec::new(),
            shared_tier: Default::default(),
            mount: crate::Mount::default(),
            admin: crate::Admin::default(),
            metrics: crate::Metrics::default(),
            breaker: crate::Breaker::default(),
            path_rule: Vec::new(),
            workspace: crate::Workspaces::default(),
            ldap: crate::Ldap::default(),
            ldap_role: Vec::new(),
            io_limit: Vec::new(),
            s3: crate::S3::default(),
            share: Vec::new(),
            gateways: crate::Gateways::default(),
            job_keep: JobKeep::default(),
        }
    }
}

/// `[job_keep]`: the limit of `forebay job keep`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct JobKeep {
    /// The longest time after a job's end for which its scratch is kept.
    pub max: Seconds,
}

impl Default for JobKeep {
    fn default() -> Self {
        Self { max: Seconds(forebay_directive::MAX_DURATION_S) }
    }
}

/// `[cluster]`: the Slurm cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Slurm's `ClusterName`. Required.
    pub name: String,
    /// Slurm's version, as in "22.05", or "auto" to detect it when configuration is generated.
    #[serde(default)]
    pub slurm: SlurmVersion,
}

/// `[storage]`: the Forebay cluster and filesystem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Storage {
    /// Addresses of storage hosts, as "host:port". The others are discovered from any one that responds. Required.
    pub hosts: Vec<Endpoint>,
    /// Name of the filesystem that nodes mount. Required.
    pub filesystem: String,
    /// File with the cluster's key.
    #[serde(default = "default_key_file")]
    pub key_file: PathBuf,
}

fn default_key_file() -> PathBuf {
    "/etc/forebay/cluster.key".into()
}

macro_rules! section {
    ($(#[$doc:meta])* $name:ident { $($(#[$kdoc:meta])* $key:ident: $type:ty = $default:expr),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct $name {
            $($(#[$kdoc])* pub $key: $type,)+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($key: $default,)+ }
            }
        }
    };
}

section! {
    /// `[socket]`: unix sockets of the daemons.
    Socket {
        /// The stager's socket. It is open to every user, and identifies callers by their peer credentials.
        stagerd: PathBuf = forebay_control::stager::DEFAULT_SOCKET.into(),
        /// The socket of the node's client daemon; root only.
        node: PathBuf = forebay_control::node::DEFAULT_SOCKET.into(),
    }
}
section! {
    /// `[store]`: the stager's persistent state.
    Store {
        /// Directory of the stager's journal.
        journal: PathBuf = "/var/lib/forebay/stagerd".into(),
    }
}
section! {
    /// `[slurm]`: how the stager talks to Slurm.
    Slurm {
        /// Interval between polls of the queue. Each poll compares every record with Slurm's job list.
        poll: Seconds = Seconds(10),
        /// Minimum interval between two progress comments on one job.
        comment_min_interval: Seconds = Seconds(30),
        /// The `squeue` to run.
        squeue: PathBuf = "/usr/bin/squeue".into(),
        /// The `scontrol` to run.
        scontrol: PathBuf = "/usr/bin/scontrol".into(),
        /// The `SLURM_CONF` for both commands.
        conf: PathBuf = "/etc/slurm/slurm.conf".into(),
    }
}
section! {
    /// `[gate]`: how jobs are kept from starting before their data is staged.
    Gate {
        /// What `gate=auto` means.
        default: GateKind = GateKind::Auto,
        /// Maximum time that a job is held for staging; after that it waits for its user.
        hold_max: Seconds = Seconds(48 * 3_600),
    }
}

/// Kinds of gate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GateKind {
    /// Chosen per job; in this release always [`GateKind::Hold`].
    Auto,
    /// The job is held until its data is staged.
    Hold,
    /// The job starts without waiting for its data; reading a cold range recalls it.
    Lazy,
}

section! {
    /// `[stage_in]`: recalling inputs.
    StageIn {
        /// Maximum number of concurrent transfers, over all jobs.
        max_transfers: u32 = 256,
        /// Maximum number of tries of a step that fails with a transient error; then the job waits for its user.
        retries: Retries = Retries::Forever,
        /// Initial and maximum backoff between tries.
        backoff: Backoff = Backoff { first: Seconds(1), longest: Seconds(300) },
        /// Maximum time for which a step is retried; then the job waits for its user.
        give_up: Seconds = Seconds(24 * 3_600),
    }
}
section! {
    /// `[stage_out]`: delivering outputs.
    StageOut {
        /// Maximum number of tries of an output that fails with a transient error; then it is parked.
        retries: Retries = Retries::Forever,
        /// Initial and maximum backoff between tries.
        backoff: Backoff = Backoff { first: Seconds(5), longest: Seconds(900) },
        /// Maximum time for which an output is retried; then it is parked.
        park_after: Seconds = Seconds(3_600),
        /// How long parked output is kept.
        keep_parked: Seconds = Seconds(30 * 86_400),
        /// How a reader of the destination knows that an output is complete.
        commit: Commit = Commit::ManifestLast,
    }
}

/// How outputs are committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Commit {
    /// Objects, then the manifest, then the marker.
    ManifestLast,
}

section! {
    /// `[flush]`: what happens to dirty data at the end of a job.
    Flush {
        /// Maximum time that Epilog waits for a node's flush. The client daemon then continues in the background.
        epilog_budget: Seconds = Seconds(20),
    }
}

section! {
    /// `[node]`: compute nodes.
    Node {
        /// Where the filesystem is mounted.
        mount: PathBuf = "/mnt/forebay".into(),
        /// Maximum time that Prolog waits for the client daemon.
        prolog_budget: Seconds = Seconds(15),
    }
}
section! {
    /// `[notify]`: how users are notified.
    Notify {
        /// Whether progress is written to the job's admin comment.
        admin_comment: bool = true,
        /// Whether users get mail when staging, an output or a workspace needs them.
        mail: bool = true,
        /// The program that sends it, if not Slurm's `MailProg`.
        mail_program: String = String::new(),
        /// Whether undelivered outputs are noted in Slurm's accounting, where the site has `slurmdbd`.
        accounting: bool = true,
    }
}
section! {
    /// `[paths]`: where Forebay is installed.
    Paths {
        /// Directory of `prolog` and `epilog`.
        libexec: PathBuf = "/usr/libexec/forebay".into(),
        /// The SPANK plugin.
        spank: PathBuf = "/usr/lib64/slurm/spank_forebay.so".into(),
        /// Directory of `forebay`, `forebayd`, `forebay-stagerd` and `forebay-client`.
        bin: PathBuf = "/usr/bin".into(),
    }
}
section! {
    /// `[bypass]`: the fast paths of compute nodes.
    Bypass {
        /// Whether every job gets the library, as if it had `--forebay-bypass`.
        preload: bool = false,
        /// `libforebay_bypass.so` on compute nodes.
        library: PathBuf = "/usr/lib64/libforebay_bypass.so".into(),
        /// Where staged datasets are mounted read-only.
        dataset_mount: DatasetMount = DatasetMount::Auto,
        /// Whether compute nodes move chunks over RDMA.
        rdma: Rdma = Rdma::Auto,
    }
}

/// Values of the mount option `rdma`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rdma {
    /// RDMA where it works, otherwise TCP.
    Auto,
    /// TCP only.
    Off,
    /// A node without RDMA does not mount.
    Require,
}
