//! Tries a new program before the mount is entrusted to it. It runs with the daemon's arguments and [`CHECK_OPTION`].

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use forebay_client::Filesystem;
use forebay_net::ClusterKey;

use super::error::Refusal;
use super::{exec, state};
use crate::MountError;
use crate::daemon::{self, Mount, MountRequest};

/// Its value is the version of the state that the running program saves.
pub(super) const CHECK_OPTION: &str = "--check-restart";
/// What a program that can take over prints. An exit code alone could come from any program.
const READY: &str = "ready to take over";
/// Longer than a mount waits for an unreachable cluster.
const CHECK_TIME: Duration = Duration::from_secs(30);

/// Runs in the new program: checks that it reads states of `version`, and can use the filesystem with these options.
/// Returns the text to print.
pub fn check(request: &MountRequest, version: u8) -> Result<&'static str, MountError> {
    state::check_version(version)?;
    let key = ClusterKey::watch(&request.options.key)?;
    daemon::runtime()?.block_on(async {
        let name = daemon::client_name(&request.options);
        let cluster = daemon::reach(request, key, &name).await?;
        cluster.use_rdma(request.options.rdma).await.map_err(daemon::cluster_error)?;
        let fs = Filesystem::mount(&cluster, &request.source.filesystem, &name).await.map_err(daemon::cluster_error)?;
        let has_key = fs.load_key().await;
        fs.abandon().await;
        has_key.map(|()| READY).map_err(daemon::cluster_error)
    })
}

/// A program that has passed the check.
pub(super) struct Program {
    pub path: PathBuf,
    identity: Identity,
    /// Whether it only [passes the mount on](super::relay).
    pub is_relay: bool,
}

/// A file's device, inode and change time.
type Identity = (u64, u64, i64, i64);

fn identity(path: &Path) -> std::io::Result<Identity> {
    path.metadata().map(|file| (file.dev(), file.ino(), file.ctime(), file.ctime_nsec()))
}

impl Program {
    /// The running program, which needs no check.
    pub fn relay() -> std::io::Result<Self> {
        let path = PathBuf::from("/proc/self/exe");
        Ok(Self { identity: identity(&path)?, path, is_relay: true })
    }

    pub async fn check(path: PathBuf, mount: &Mount) -> Result<Self, Refusal> {
        let refused = |reason: String| Refusal::Program { program: path.clone(), reason };
        let identity = identity(&path).map_err(|error| refused(error.to_string()))?;
        let device = format!("{}:{}", nix::sys::stat::major(identity.0), nix::sys::stat::minor(identity.0));
        if mount.connections().iter().any(|connection| connection.entry.device == device) {
            return Err(refused("it is on the mount that it would serve".into()));
        }
        let mut command = tokio::process::Command::new(&path);
        command.arg(format!("{CHECK_OPTION}={}", state::VERSION)).args(std::env::args_os().skip(1));
        command.env_remove(exec::VARIABLE).env("FOREBAY_LOG", "off").stdin(Stdio::null()).kill_on_drop(true);
        let output = match tokio::time::timeout(CHECK_TIME, command.output()).await {
            Ok(output) => output.map_err(|error| refused(error.to_string()))?,
            Err(_) => return Err(refused(format!("its check has not ended within {} s", CHECK_TIME.as_secs()))),
        };
        if output.status.success() && output.stdout.trim_ascii() == READY.as_bytes() {
            return Ok(Self { path, identity, is_relay: false });
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(refused(match said.lines().next() {
            Some(line) if !line.contains(CHECK_OPTION) => line.trim_start_matches("forebay-client: ").into(),
            _ => format!("it is not a working forebay-client ({})", output.status),
        }))
    }

    /// Fails if the file is no longer the one that was checked.
    pub fn confirm(&self) -> Result<(), Refusal> {
        if identity(&self.path).is_ok_and(|now| now == self.identity) {
            return Ok(());
        }
        Err(Refusal::Program { program: self.path.clone(), reason: "it has changed since its check".into() })
    }
}
