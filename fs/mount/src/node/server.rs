//! The node socket. Each connection carries one request and one reply, each a line of JSON.

use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener as StdListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_control::node::{NodeCall, NodeReply, NodeRequest, NodeStatus, VERSION};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::timeout;

use crate::node::{Service, node_call};
use crate::restart::state::{SavedListener, SavedPath};
use crate::restart::{Descriptors, Inherited};
use crate::{MountError, MountOptions, mounts, remount};

/// Maximum request size, in bytes. A request lists all of a job's nodes.
const REQUEST_MAX_BYTES: u64 = 4 << 20;
/// Timeout for reading a request, and for writing its reply.
const CALLER_TIMEOUT: Duration = Duration::from_secs(5);
/// Callers served at once; further ones wait in the kernel.
const MAX_CALLERS: usize = 64;
/// How long to wait for a previous mount's daemon to exit, and the polling interval, since nothing signals its exit.
const PREDECESSOR: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the daemon that has the socket may take to describe its mount.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(2);

/// A bound socket. Dropping this removes its file, unless another mount has claimed the path.
pub struct Listener {
    path: PathBuf,
    socket: StdListener,
    inode: u64,
    /// A permit for each caller that is being served, and one while a connection may be accepted.
    callers: Arc<Semaphore>,
    is_paused: watch::Sender<bool>,
}

/// Keeps a [`Listener`] from accepting connections until it is dropped.
pub(crate) struct Paused<'a>(&'a Listener, Option<SemaphorePermit<'a>>);

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.0.is_paused.send_replace(false);
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if std::fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode)
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            tracing::info!(path = %self.path.display(), %error, "socket not removed");
        }
    }
}

impl Listener {
    fn new(path: PathBuf, socket: StdListener, inode: u64) -> Self {
        Self {
            path,
            socket,
            inode,
            callers: Arc::new(Semaphore::new(MAX_CALLERS)),
            is_paused: watch::Sender::new(false),
        }
    }

    /// Binds a socket whose path belongs to this mount, even if the daemon of an earlier mount has not exited yet.
    pub(crate) fn replace(path: &Path) -> io::Result<Self> {
        // If it cannot be removed, binding fails.
        let _ = std::fs::remove_file(path);
        Self::bind_now(path).map_err(|error| match error {
            MountError::Socket { source, .. } => source,
            _ => ErrorKind::AddrInUse.into(),
        })
    }

    pub(crate) fn save(&self, descriptors: &mut Descriptors) -> io::Result<SavedListener> {
        Ok(SavedListener {
            descriptor: descriptors.add(&self.socket)?,
            path: SavedPath::of(&self.path),
            inode: self.inode,
        })
    }

    /// Takes over the previous program's socket, with the callers that are waiting.
    pub(crate) fn inherit(saved: &SavedListener, inherited: &mut Inherited) -> io::Result<Self> {
        Ok(Self::new(saved.path.path(), inherited.take(saved.descriptor)?.into(), saved.inode))
    }

    /// Binds the socket, replacing a stale one. If another daemon is serving it, waits a while, because `umount`
    /// returns before the old daemon has exited.
    pub fn bind(path: &Path) -> Result<Self, MountError> {
        let until = Instant::now() + PREDECESSOR;
        loop {
            match Self::bind_now(path) {
                Err(MountError::SocketTaken { .. }) if Instant::now() < until => std::thread::sleep(POLL_INTERVAL),
                result => return result,
            }
        }
    }

    /// Binds a socket that the mount's options name. Takes it from a mount that has it only by default and has no jobs.
    pub(crate) fn claim(path: &Path) -> Result<Self, MountError> {
        let yields = |status: &NodeStatus| {
            let options = remount::options_of(status.pid).and_then(|list| MountOptions::parse(&list, true).ok());
            status.jobs.is_empty() && is_mounted(status) && options.is_some_and(|options| !options.is_socket_named)
        };
        if let Some(status) = holder(path).filter(yields) {
            tracing::info!(from = status.mountpoint, "taking over the node socket");
            std::fs::remove_file(path).map_err(|source| MountError::Socket { socket: path.into(), source })?;
        }
        Self::bind(path)
    }

    /// Binds the default socket for the mount at `mountpoint`. Returns `None` if another mount has it.
    pub(crate) fn bind_if_free(path: &Path, mountpoint: &Path) -> Result<Option<Self>, MountError> {
        let until = Instant::now() + PREDECESSOR;
        loop {
            let taken = match Self::bind_now(path) {
                Err(taken @ MountError::SocketTaken { .. }) => taken,
                result => return result.map(Some),
            };
            let (holder, is_late) = (holder(path), Instant::now() >= until);
            let is_predecessor = holder.as_ref().is_some_and(|status| Path::new(&status.mountpoint) == mountpoint);
            if is_late && is_predecessor {
                return Err(taken);
            }
            if is_late || holder.as_ref().is_some_and(is_mounted) {
                tracing::info!(socket = %path.display(), "another mount has the node socket: jobs attach to that one");
                return Ok(None);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn bind_now(path: &Path) -> Result<Self, MountError> {
        let failed = |source| MountError::Socket { socket: path.into(), source };
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent).map_err(failed)?;
        }
        match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => return Err(MountError::SocketTaken { socket: path.into() }),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => std::fs::remove_file(path).map_err(failed)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
        let socket = StdListener::bind(path).map_err(|error| match error.kind() {
            ErrorKind::AddrInUse => MountError::SocketTaken { socket: path.into() },
            _ => failed(error),
        })?;
        let listener = Self::new(path.into(), socket, std::fs::metadata(path).map_err(failed)?.ino());
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map_err(failed)?;
        listener.socket.set_nonblocking(true).map_err(failed)?;
        Ok(listener)
    }

    /// Waits for a connection.
    pub(crate) async fn accept(&self) -> UnixStream {
        loop {
            let accepted = async { self.socket.try_clone().and_then(UnixListener::from_std)?.accept().await };
            match accepted.await {
                Ok((stream, _)) => return stream,
                Err(error) => {
                    // Probably out of descriptors, so wait for some to be closed.
                    tracing::warn!(socket = %self.path.display(), %error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Stops accepting connections, and waits until those that were accepted have been served.
    pub(super) async fn pause(&self) -> Paused<'_> {
        let mut paused = Paused(self, None);
        self.is_paused.send_replace(true);
        paused.1 = self.callers.acquire_many(MAX_CALLERS as u32).await.ok();
        paused
    }

    /// Serves until dropped.
    pub(super) async fn serve(self: Arc<Self>, service: Arc<Service>) {
        let mut is_paused = self.is_paused.subscribe();
        loop {
            // The sender lives as long as this listener.
            let _ = is_paused.wait_for(|is_paused| !is_paused).await;
            let Ok(permit) = self.callers.clone().acquire_owned().await else { return };
            let stream = tokio::select! {
                biased;
                () = async { drop(is_paused.wait_for(|is_paused| *is_paused).await) } => continue,
                stream = self.accept() => stream,
            };
            let service = service.clone();
            tokio::spawn(async move {
                if let Err(error) = serve_connection(stream, service).await {
                    tracing::info!(%error, "a caller disconnected from the node socket");
                }
                drop(permit);
            });
        }
    }
}

/// Returns the status of the daemon that serves the socket, if it responds.
fn holder(path: &Path) -> Option<NodeStatus> {
    match node_call(path, NodeRequest::Status, HOLDER_TIMEOUT) {
        Ok(NodeReply::Status(status)) => Some(*status),
        _ => None,
    }
}

fn is_mounted(status: &NodeStatus) -> bool {
    mounts::ours().is_ok_and(|all| all.iter().any(|entry| entry.mountpoint == Path::new(&status.mountpoint)))
}

/// Reads one request and sends its reply.
async fn serve_connection(mut stream: UnixStream, service: Arc<Service>) -> io::Result<()> {
    let uid = stream.peer_cred()?.uid();
    let reply = if uid != 0 {
        NodeReply::Error { text: format!("only root may send this request, not user {uid}") }
    } else {
        match read_request(&mut stream).await? {
            // The caller was only checking whether the socket is being served.
            None => return Ok(()),
            Some(Ok(call)) => service.answer(call.request).await,
            Some(Err(text)) => NodeReply::Error { text },
        }
    };
    let mut line = serde_json::to_vec(&reply)?;
    line.push(b'\n');
    timeout(CALLER_TIMEOUT, stream.write_all(&line)).await??;
    stream.shutdown().await
}

/// Reads one request. Returns `None` if the caller closes without sending anything.
async fn read_request(stream: &mut UnixStream) -> io::Result<Option<Result<NodeCall, String>>> {
    let mut line = Vec::new();
    let mut reader = BufReader::new(stream.take(REQUEST_MAX_BYTES));
    timeout(CALLER_TIMEOUT, reader.read_until(b'\n', &mut line)).await??;
    Ok((!line.is_empty()).then(|| parse_request(&line)))
}

/// Parses a request. The version is checked first, because the rest may not parse in another version.
fn parse_request(line: &[u8]) -> Result<NodeCall, String> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    let not_json = |error: serde_json::Error| format!("the request is not one JSON object on a line: {error}");
    let theirs = serde_json::from_slice::<Versioned>(line).map_err(not_json)?.version;
    if theirs != VERSION {
        return Err(format!(
            "the caller speaks version {theirs} of this protocol, the client {VERSION}: install both of one release"
        ));
    }
    serde_json::from_slice(line).map_err(not_json)
}

#[cfg(test)]
#[path = "server_tests.rs"]
mod tests;
