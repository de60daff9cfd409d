//! Parses the source and options of a mount.

use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_cache::LEAST_BYTES;
use forebay_control::node::DEFAULT_SOCKET;
use forebay_net::RdmaMode;
pub use forebay_net::{DEFAULT_PORT, host_address};
use forebay_types::{limits, parse_size};

use crate::{MemoryLimits, MountError};

/// Default path of the cluster key (`key=`).
pub const DEFAULT_KEY: &str = "/etc/forebay/cluster.key";
/// Default path of the daemon's log (`log=`).
pub const DEFAULT_LOG: &str = "/var/log/forebay-client.log";
/// Default operation timeout (`timeo=`).
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The count of `restart=on`.
const DEFAULT_TAKEOVERS: u32 = 2;

/// Options for fstab, mount(8) and systemd, which are accepted and ignored.
const IGNORED: [&str; 20] = [
    "defaults",
    "auto",
    "noauto",
    "user",
    "users",
    "nouser",
    "owner",
    "group",
    "nofail",
    "_netdev",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "lazytime",
    "nolazytime",
    "noiversion",
    "nomand",
    "silent",
    "loud",
];

/// The filesystem to mount: `HOST[:PORT][,HOST...]/FILESYSTEM[/DIRECTORY]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountSource {
    /// Addresses of hosts, each with its port.
    pub seeds: Vec<String>,
    /// Name of the filesystem.
    pub filesystem: String,
    /// The directory to mount, relative to the filesystem's root; `None` for the root.
    pub subdirectory: Option<String>,
    /// The source as given.
    pub text: String,
}

impl MountSource {
    /// Parses a source.
    pub fn parse(text: &str) -> Result<Self, MountError> {
        let wrong = |reason| MountError::Source { given: text.into(), reason };
        let (hosts, path) = text.split_once('/').ok_or_else(|| wrong("names no filesystem"))?;
        let (filesystem, below) = path.split_once('/').unwrap_or((path, ""));
        let names: Vec<&str> = below.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
        if names.contains(&"..") {
            return Err(wrong("has '..' in its directory"));
        }
        let subdirectory = (!names.is_empty()).then(|| names.join("/"));
        if filesystem.is_empty() {
            return Err(wrong("names no filesystem"));
        }
        let seeds: Option<Vec<String>> = hosts.split(',').map(host_address).collect();
        let seeds = seeds.ok_or_else(|| wrong("has an invalid host"))?;
        Ok(Self { seeds, filesystem: filesystem.into(), subdirectory, text: text.into() })
    }

    /// The source that `/proc/mounts` shows. On a loop device it must be a path to a file, so it ends in a name, and has only
    /// the hosts that fit into one.
    pub(crate) fn shown(&self) -> String {
        let mut hosts = self.text.split('/').next().unwrap_or_default();
        while let Some((fewer, _)) = hosts.rsplit_once(',').filter(|_| hosts.len() > limits::NAME_MAX) {
            hosts = fewer;
        }
        let names = [hosts, &self.filesystem].into_iter().chain(self.subdirectory.as_deref());
        Vec::from_iter(names).join("/")
    }
}

/// Where the dataset mount goes: the value of `datasets=`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Datasets {
    /// On `<mountpoint>-datasets`, if the mount has a node socket through which jobs attach. If it cannot be mounted,
    /// jobs read their inputs through the main mount.
    #[default]
    Beside,
    /// On this directory; if it cannot be mounted, the whole mount fails.
    At(PathBuf),
    /// `datasets=none`.
    Off,
}

/// The options after `-o`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountOptions {
    /// `ro`: read-only.
    pub read_only: bool,
    /// Whether the export rule is read-only. It is not an option.
    pub is_rule_read_only: bool,
    /// `suid`: honour set-user-id bits. Off by default.
    pub suid: bool,
    /// `dev`: allow access to device files. Off by default.
    pub dev: bool,
    /// `exec`: programs may be run.
    pub exec: bool,
    /// `noatime`.
    pub no_atime: bool,
    /// `nodiratime`.
    pub no_dir_atime: bool,
    /// `sync`: every write is durable when it returns.
    pub sync: bool,
    /// `export`: the mount is served over NFS or SMB. Changes of names are durable when they return, and only the
    /// kernel checks permissions.
    pub export: bool,
    /// `delegate=on|off`: whether directories may be delegated. Without that, names and closed files are durable at once.
    pub delegate: bool,
    /// Whether the guard stores the work of a daemon that is killed.
    pub journal: bool,
    /// `restart=on|off|COUNT`: how often within a minute a successor takes over from a daemon that is killed.
    pub takeovers: u32,
    /// `blkdev=on|off`: mount on a loop device, so that the kernel passes umount(2) and syncfs(2) on. `None` for `auto`: where
    /// the kernel needs that for syncfs(2), and has such a device.
    pub blkdev: Option<bool>,
    /// `timeo=SECONDS`: how long an operation is retried before it fails.
    pub timeout: Duration,
    /// `hard` or `soft`: whether calls wait for hosts that do not answer, without a time limit.
    pub hard: bool,
    /// `key=FILE`.
    pub key: PathBuf,
    /// `node_socket=PATH`; `None` for `node_socket=none`.
    pub node_socket: Option<PathBuf>,
    /// Whether `node_socket=PATH` was given. Otherwise the mount takes the socket only if no other mount has it.
    pub is_socket_named: bool,
    /// `log=FILE`.
    pub log: PathBuf,
    /// `cache=DIRECTORY,cache_size=SIZE`: the local read cache's directory and size in bytes.
    pub cache: Option<(PathBuf, u64)>,
    /// `cache=DIRECTORY,passthrough=SIZE`: the directory and total size of local copies of immutable files, in addition
    /// to `cache_size`.
    pub passthrough: Option<(PathBuf, u64)>,
    /// `memory=SIZE`: the limit on the client's memory, divided among its caches.
    pub memory: Option<MemoryLimits>,
    /// `read_around=SIZE`: memory for the read-around cache, which serves small scattered reads; 0 disables it.
    /// Defaults to a fraction of the node's memory.
    pub read_around: Option<u64>,
    /// `read_ahead=SIZE`: how far the client reads ahead of a sequential reader. The default depends on the node.
    pub read_ahead: Option<u64>,
    /// `max_background=COUNT`: the kernel's background requests in flight. The default depends on the node.
    pub max_background: Option<u16>,
    /// `nconnect=COUNT`: connections to each host for chunks. The default depends on the node.
    pub chunk_connections: Option<usize>,
    /// `cores=LIST`: the cores on which the threads that read requests poll. Without any, they sleep.
    pub cores: Vec<usize>,
    /// `dir_times=exact|lazy`: whether a contended directory's times and size may lag on a node that is changing it.
    pub lazy_directory_times: bool,
    /// `name=NAME`: this client's display name. Defaults to the hostname.
    pub name: Option<String>,
    /// `datasets=DIRECTORY|none`.
    pub datasets: Datasets,
    /// `rdma=auto|off|require`.
    pub rdma: RdmaMode,
    /// `accounting=on|off`: whether I/O is counted by job and reported to the hosts.
    pub accounting: bool,
    /// `metrics=IP:PORT`: where Prometheus metrics are served.
    pub metrics: Option<std::net::SocketAddr>,
}

impl Default for MountOptions {
    fn default() -> Self {
        Self {
            read_only: false,
            is_rule_read_only: false,
            suid: false,
            dev: false,
            exec: true,
            no_atime: false,
            no_dir_atime: false,
            sync: false,
            export: false,
            delegate: true,
            journal: true,
            takeovers: DEFAULT_TAKEOVERS,
            blkdev: None,
            timeout: DEFAULT_TIMEOUT,
            hard: true,
            key: DEFAULT_KEY.into(),
            node_socket: Some(DEFAULT_SOCKET.into()),
            is_socket_named: false,
            log: DEFAULT_LOG.into(),
            cache: None,
            passthrough: None,
            memory: None,
            read_around: None,
            read_ahead: None,
            max_background: None,
            chunk_connections: None,
            cores: Vec::new(),
            lazy_directory_times: false,
            name: None,
            datasets: Datasets::default(),
            rdma: RdmaMode::default(),
            accounting: true,
            metrics: None,
        }
    }
}

impl MountOptions {
    /// Parses a comma-separated list from mount(8). The later of two conflicting options wins. With `sloppy`, unknown
    /// options are ignored.
    pub fn parse(list: &str, sloppy: bool) -> Result<Self, MountError> {
        let mut options = Self::default();
        let mut cache = (None, None, None);
        let mut memory_bytes = None;
        for option in list.split(',').filter(|option| !option.is_empty()) {
            let known = match option.split_once('=') {
                Some(("cache", dir)) => {
                    cache.0 = Some(absolute(dir, option)?);
                    true
                }
                Some(("cache_size", size)) => {
                    cache.1 = Some(cache_size(size, option)?);
                    true
                }
                Some(("passthrough", size)) => {
                    cache.2 = Some(cache_size(size, option)?);
                    true
                }
                Some(("memory", size)) => {
                    let wrong = |reason| MountError::Option { option: option.into(), reason };
                    memory_bytes = Some(parse_size(size).map_err(wrong)?);
                    true
                }
                Some((key, value)) => options.take_value(key, value, option)?,
                None if !options.cores.is_empty() && option.starts_with(|first: char| first.is_ascii_digit()) => {
                    let reason = "is not known; separate cores with colons, as in cores=2-5:8".into();
                    return Err(MountError::Option { option: option.into(), reason });
                }
                None => options.take_flag(option),
            };
            if !known && !sloppy {
                return Err(unknown(option));
            }
        }
        let alone =
            |option: &str, other| MountError::Option { option: option.into(), reason: format!("also needs {other}") };
        if !options.journal && options.takeovers > 0 && list.split(',').any(|option| option.starts_with("restart=")) {
            return Err(alone("restart", "journal=on"));
        }
        let options = match cache {
            (Some(_), None, None) => Err(alone("cache", "cache_size=SIZE or passthrough=SIZE")),
            (None, Some(_), _) => Err(alone("cache_size", "cache=DIRECTORY")),
            (None, _, Some(_)) => Err(alone("passthrough", "cache=DIRECTORY")),
            (dir, parts, files) => Ok(Self { cache: dir.clone().zip(parts), passthrough: dir.zip(files), ..options }),
        }?;
        let memory = memory_bytes.map(|bytes| MemoryLimits::divide(bytes, &options)).transpose()?;
        Ok(Self { memory, ..options })
    }

    /// A size, lowered to its limit if the mount has `memory=`.
    pub(crate) fn within_memory<T: Ord>(&self, size: T, limit: impl FnOnce(&MemoryLimits) -> T) -> T {
        match &self.memory {
            Some(limits) => size.min(limit(limits)),
            None => size,
        }
    }

    /// Whether reads leave the access times of directories and symlinks as they are.
    pub(crate) fn skips_atime(&self) -> bool {
        self.no_atime || self.is_rule_read_only
    }

    /// The directory for the dataset mount that goes with a main mount, or why there is to be none.
    pub(crate) fn dataset_directory(&self, mountpoint: &Path) -> Result<PathBuf, &'static str> {
        match &self.datasets {
            Datasets::At(dir) => Ok(dir.clone()),
            Datasets::Off => Err("the mount has the option datasets=none"),
            Datasets::Beside if self.node_socket.is_none() => Err("no job can attach to a mount with node_socket=none"),
            Datasets::Beside => {
                let mut dir = mountpoint.as_os_str().to_owned();
                dir.push("-datasets");
                Ok(dir.into())
            }
        }
    }

    fn take_flag(&mut self, option: &str) -> bool {
        match option {
            "ro" => self.read_only = true,
            "rw" => self.read_only = false,
            "suid" => self.suid = true,
            "nosuid" => self.suid = false,
            "dev" => self.dev = true,
            "nodev" => self.dev = false,
            "exec" => self.exec = true,
            "noexec" => self.exec = false,
            "atime" => self.no_atime = false,
            "noatime" => self.no_atime = true,
            "diratime" => self.no_dir_atime = false,
            "nodiratime" => self.no_dir_atime = true,
            "sync" => self.sync = true,
            "async" => self.sync = false,
            "hard" => self.hard = true,
            "soft" => self.hard = false,
            "export" => self.export = true,
            "blkdev" => self.blkdev = Some(true),
            other => return IGNORED.contains(&other) || other.starts_with("x-"),
        }
        true
    }

    fn take_value(&mut self, key: &str, value: &str, option: &str) -> Result<bool, MountError> {
        let wrong = |reason: &str| MountError::Option { option: option.into(), reason: reason.into() };
        let path = || absolute(value, option);
        match key {
            "timeo" => {
                let seconds = value.parse().ok().filter(|seconds| (1..=86_400).contains(seconds));
                let seconds = seconds.ok_or_else(|| wrong("must be a number of seconds, from 1 to 86400"))?;
                self.timeout = Duration::from_secs(seconds);
            }
            "key" => self.key = path()?,
            "log" => self.log = path()?,
            "node_socket" if value == "none" => (self.node_socket, self.is_socket_named) = (None, false),
            "node_socket" => (self.node_socket, self.is_socket_named) = (Some(path()?), true),
            "read_around" => self.read_around = Some(parse_size(value).map_err(|reason| wrong(&reason))?),
            "read_ahead" => {
                let bytes = Some(parse_size(value).map_err(|reason| wrong(&reason))?).filter(|bytes| *bytes <= 1 << 30);
                self.read_ahead = Some(bytes.ok_or_else(|| wrong("must be 1 GiB at most"))?);
            }
            "max_background" => {
                let count = value.parse().ok().filter(|count| *count >= 16);
                self.max_background = Some(count.ok_or_else(|| wrong("must be a number from 16 to 65535"))?);
            }
            "nconnect" => {
                let count = value.parse().ok().filter(|count| (1..=16).contains(count));
                self.chunk_connections = Some(count.ok_or_else(|| wrong("must be a number from 1 to 16"))?);
            }
            "cores" => self.cores = crate::cores::parse(value).map_err(|reason| wrong(&reason))?,
            "dir_times" if value == "exact" || value == "lazy" => self.lazy_directory_times = value == "lazy",
            "dir_times" => return Err(wrong("must be exact or lazy")),
            "name" if value.is_empty() => return Err(wrong("must not be empty")),
            "name" => self.name = Some(value.into()),
            "datasets" if value == "none" => self.datasets = Datasets::Off,
            "datasets" => self.datasets = Datasets::At(path()?),
            "rdma" => self.rdma = value.parse().map_err(|_| wrong("must be auto, off or require"))?,
            "metrics" => self.metrics = Some(value.parse().map_err(|_| wrong("must be IP:PORT, as in 0.0.0.0:9441"))?),
            "accounting" if value == "on" || value == "off" => self.accounting = value == "on",
            "accounting" => return Err(wrong("must be on or off")),
            "delegate" if value == "on" || value == "off" => self.delegate = value == "on",
            "journal" if value == "on" || value == "off" => self.journal = value == "on",
            "delegate" | "journal" => return Err(wrong("must be on or off")),
            "blkdev" if value == "on" || value == "off" => self.blkdev = Some(value == "on"),
            "blkdev" if value == "auto" => self.blkdev = None,
            "blkdev" => return Err(wrong("must be auto, on or off")),
            "restart" if value == "on" => self.takeovers = DEFAULT_TAKEOVERS,
            "restart" if value == "off" => self.takeovers = 0,
            "restart" => {
                let count = value.parse().ok().filter(|count| (1..=1000).contains(count));
                self.takeovers = count.ok_or_else(|| wrong("must be on, off, or a number from 1 to 1000"))?;
            }
            "comment" | "user" => {}
            other => return Ok(other.starts_with("x-")),
        }
        Ok(true)
    }
}

fn absolute(path: &str, option: &str) -> Result<PathBuf, MountError> {
    if path.starts_with('/') {
        return Ok(path.into());
    }
    Err(MountError::Option { option: option.into(), reason: "must be an absolute path".into() })
}

fn cache_size(text: &str, option: &str) -> Result<u64, MountError> {
    let wrong = |reason| MountError::Option { option: option.into(), reason };
    let bytes = parse_size(text).map_err(wrong)?;
    if bytes < LEAST_BYTES {
        return Err(wrong(format!("must be {} MiB at least", LEAST_BYTES >> 20)));
    }
    Ok(bytes)
}

fn unknown(option: &str) -> MountError {
    let known = "ro, rw, suid, dev, noexec, noatime, nodiratime, sync, hard, soft, timeo=SECONDS, key=FILE, \
              log=FILE, node_socket=PATH|none, cache=DIRECTORY with cache_size=SIZE or passthrough=SIZE, \
              memory=SIZE, read_around=SIZE, read_ahead=SIZE, max_background=COUNT, nconnect=COUNT, \
              dir_times=exact|lazy, datasets=DIRECTORY|none, rdma=auto|off|require, accounting=on|off, cores=LIST, \
              metrics=IP:PORT, delegate=on|off, journal=on|off, restart=on|off|COUNT, blkdev=auto|on|off, export, \
              and name=NAME";
    let reason = match known.split([' ', ',']).find(|form| form.split_once('=').is_some_and(|(key, _)| key == option)) {
        Some(form) => format!("needs a value, as in {form}"),
        None => format!("is not known; there are {known}"),
    };
    MountError::Option { option: option.into(), reason }
}

#[cfg(test)]
#[path = "options_tests.rs"]
mod tests;
