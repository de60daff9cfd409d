//! The restart socket, which each mount has and only root can use. A connection carries one request and one reply, each
//! a line of JSON. The program that ends up serving the mount sends the reply.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::RawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};

use super::RestartError;
use super::relay::Heir;
use crate::mounts::MountEntry;

/// The directory of the sockets, which are named after their mounts' device numbers.
const DIRECTORY: &str = "/run/forebay/mount";
/// The longest line, in bytes.
const LINE_MAX_BYTES: u64 = 64 << 10;
/// Timeout for reading a request, and for writing its reply.
const CALLER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than all of the daemon's own limits together.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    /// `None` for the path from which the running program was started.
    pub program: Option<PathBuf>,
    /// Set if the caller wants to serve the mount itself.
    pub heir: Option<Heir>,
}

/// A mount that a new program serves.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Restarted {
    pub mountpoint: String,
    /// The new program's path.
    pub program: String,
    /// What its `--version` prints.
    pub version: String,
    /// How long no request was served.
    pub pause_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reply {
    Restarted(Restarted),
    Refused { text: String },
    Offered { numbers: Vec<RawFd>, state: RawFd },
}

pub(crate) fn socket_of(mount: &MountEntry) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{}.sock", mount.device))
}

/// Restarts the client of a mount, or of each mount in turn, and returns their results.
pub fn restart(
    mountpoint: Option<&Path>,
    program: Option<&Path>,
) -> Result<Vec<Result<Restarted, RestartError>>, RestartError> {
    // A bind mount has the client of its original.
    let mut devices = BTreeSet::new();
    let mounts = crate::umount::chosen(mountpoint)?.into_iter().filter(|mount| devices.insert(mount.device.clone()));
    let program = program.map(|path| std::path::absolute(path).unwrap_or_else(|_| path.into()));
    let request = Request { program, heir: None };
    Ok(mounts.map(|mount| restart_one(mount, &request)).collect())
}

fn restart_one(mount: MountEntry, request: &Request) -> Result<Restarted, RestartError> {
    let (socket, mountpoint) = (socket_of(&mount), mount.mountpoint);
    match call(&socket, request) {
        Ok(Ok(restarted)) => Ok(restarted),
        Ok(Err(text)) => Err(RestartError::Refused { mountpoint, text }),
        Err(cause) => {
            let remedy = match cause.kind() {
                ErrorKind::NotFound => "a client in a container needs an unmount and a new mount",
                ErrorKind::PermissionDenied => "only root can restart it",
                ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof => {
                    "the client has ended; see its log, and mount again unless a new client has taken over"
                }
                _ => "see the client's log",
            };
            Err(RestartError::Call { mountpoint, socket, cause, remedy })
        }
    }
}

fn call(socket: &Path, request: &Request) -> io::Result<Result<Restarted, String>> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    write_line(&mut stream, request)?;
    match read_line(&stream)? {
        Reply::Restarted(restarted) => Ok(Ok(restarted)),
        Reply::Refused { text } => Ok(Err(text)),
        Reply::Offered { .. } => Err(ErrorKind::InvalidData.into()),
    }
}

pub(super) fn read_line<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    let mut line = Vec::new();
    if BufReader::new(stream.take(LINE_MAX_BYTES)).read_until(b'\n', &mut line)? == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(&line)?)
}

pub(super) fn write_line(stream: &mut UnixStream, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.set_write_timeout(Some(CALLER_TIMEOUT))?;
    stream.write_all(&line)
}

/// A connection whose caller waits for the result of a restart.
pub(crate) struct Call(pub UnixStream);

impl Call {
    /// Reads a request.
    pub async fn read(mut stream: tokio::net::UnixStream) -> io::Result<(Self, Request)> {
        if stream.peer_cred()?.uid() != 0 {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let mut line = Vec::new();
        let mut reader = tokio::io::BufReader::new((&mut stream).take(LINE_MAX_BYTES));
        tokio::time::timeout(CALLER_TIMEOUT, reader.read_until(b'\n', &mut line)).await??;
        Ok((Self(stream.into_std()?), serde_json::from_slice(&line)?))
    }

    /// Sends the result, or the text of a refusal.
    pub fn answer(mut self, result: Result<Restarted, String>) {
        let reply = result.map_or_else(|text| Reply::Refused { text }, Reply::Restarted);
        if let Err(error) = write_line(&mut self.0, &reply) {
            tracing::info!(%error, "the caller of a restart has not waited for its result");
        }
    }
}
