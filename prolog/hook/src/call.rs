//! Sends one request to the node's client daemon, within a deadline.
//!
//! See [`forebay_control::node`] for the protocol. Connect, send and receive each wait at most for the rest of the budget.
//! A socket that is missing or has no listener fails immediately.

use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use forebay_control::node::{NodeCall, NodeReply, NodeRequest, VERSION};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr, sockopt};
use nix::sys::time::TimeVal;
use nix::unistd::geteuid;

/// Maximum size of a reply, in bytes.
pub const MAX_REPLY_BYTES: usize = 1 << 20;

/// The time by which a hook must finish.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    start: Instant,
    budget: Duration,
}

impl Deadline {
    /// Starts the clock.
    pub fn start(budget: Duration) -> Self {
        Self { start: Instant::now(), budget }
    }

    /// The whole budget, in milliseconds.
    pub fn budget_ms(self) -> u64 {
        u64::try_from(self.budget.as_millis()).unwrap_or(u64::MAX)
    }

    /// The daemon's share of the budget, in milliseconds. 1/10 is held back so that the daemon's own, more specific,
    /// timeout error arrives before the hook's deadline.
    pub fn daemon_budget_ms(self) -> u64 {
        self.budget_ms() - self.budget_ms() / 10
    }

    /// A deadline for the next step: the time left, but at least 2 s, so that a slow step does not fail a quick one.
    #[must_use]
    pub fn rest(self) -> Self {
        Self::start(self.remaining().unwrap_or_default().max(Duration::from_secs(2).min(self.budget)))
    }

    /// Returns the time left, or `None` if the deadline has passed.
    pub fn remaining(self) -> Option<Duration> {
        self.budget.checked_sub(self.start.elapsed()).filter(|left| !left.is_zero())
    }
}

/// Why a request got no usable reply.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The socket is missing or has no listener.
    #[error("no Forebay client at {}: {source}; mount the filesystem, or see the client's log", socket.display())]
    Away { socket: PathBuf, source: io::Error },
    /// The budget ran out.
    #[error("the Forebay client at {} did not answer within {budget_ms} ms; check its log", socket.display())]
    Late {
        socket: PathBuf,
        /// The budget, in milliseconds.
        budget_ms: u64,
    },
    /// The listening process belongs neither to root nor to the hook's own user.
    #[error("{} belongs to a process of user {uid}, not of root, so it is not used; find out what created it", socket.display())]
    Stranger {
        socket: PathBuf,
        /// The listener's user id.
        uid: u32,
    },
    /// The connection broke.
    #[error("connection to the Forebay client at {} broke: {source}; check its log", socket.display())]
    Broken { socket: PathBuf, source: io::Error },
    /// The daemon closed the connection before the end of its reply.
    #[error(
        "the Forebay client at {} answered {bytes} bytes without a newline and hung up; install the same version of client and hooks",
        socket.display()
    )]
    HungUp { socket: PathBuf, bytes: usize },
    /// The response is not a valid reply.
    #[error("the Forebay client at {} answered {reason}; install the same version of client and hooks", socket.display())]
    Garbled {
        socket: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

/// Sends `request` to `socket` and returns the reply. The caller must check that the reply's kind matches the request.
/// [`NodeReply::Error`] is returned as [`CallError::Garbled`].
///
/// A daemon that hangs up may have been killed. Its successor has the same socket, so the request is sent once more.
pub fn call(socket: &Path, request: NodeRequest, deadline: Deadline) -> Result<NodeReply, CallError> {
    match call_once(socket, request.clone(), deadline) {
        Err(error @ (CallError::HungUp { .. } | CallError::Broken { .. }))
            if !matches!(request, NodeRequest::Unmount { .. }) =>
        {
            call_once(socket, request, deadline).or(Err(error))
        }
        result => result,
    }
}

fn call_once(socket: &Path, request: NodeRequest, deadline: Deadline) -> Result<NodeReply, CallError> {
    let garbled = |reason: String| CallError::Garbled { socket: socket.to_owned(), reason };
    let mut stream = connect(socket, deadline)?;
    let mut line = serde_json::to_vec(&NodeCall { version: VERSION, request }).map_err(|e| garbled(e.to_string()))?;
    line.push(b'\n');
    send(&mut stream, &line, socket, deadline)?;
    let reply = receive(&mut stream, socket, deadline)?;
    match serde_json::from_slice(&reply) {
        Ok(NodeReply::Error { text }) => Err(garbled(format!("that the request is invalid ({text})"))),
        Ok(reply) => Ok(reply),
        Err(e) => Err(garbled(format!("with a malformed reply ({e})"))),
    }
}

fn late(socket: &Path, deadline: Deadline) -> CallError {
    CallError::Late { socket: socket.to_owned(), budget_ms: deadline.budget_ms() }
}

fn remaining(socket: &Path, deadline: Deadline) -> Result<Duration, CallError> {
    deadline.remaining().ok_or_else(|| late(socket, deadline))
}

/// Converts an I/O error: a timeout becomes `Late`, anything else `Broken`.
fn broken(source: io::Error, socket: &Path, deadline: Deadline) -> CallError {
    match source.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => late(socket, deadline),
        _ => CallError::Broken { socket: socket.to_owned(), source },
    }
}

/// Connects, setting the send timeout first, because `connect` also blocks when the listener's backlog is full.
fn connect(socket: &Path, deadline: Deadline) -> Result<UnixStream, CallError> {
    let away = |e: nix::Error| match e {
        nix::Error::EAGAIN | nix::Error::EINPROGRESS => late(socket, deadline),
        e => CallError::Away { socket: socket.to_owned(), source: e.into() },
    };
    let fd = socket::socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).map_err(away)?;
    let left = remaining(socket, deadline)?;
    let limit = TimeVal::new(left.as_secs() as i64, left.subsec_micros().max(1).into());
    socket::setsockopt(&fd, sockopt::SendTimeout, &limit).map_err(away)?;
    socket::connect(fd.as_raw_fd(), &UnixAddr::new(socket).map_err(away)?).map_err(away)?;
    let peer = socket::getsockopt(&fd, sockopt::PeerCredentials).map_err(away)?;
    if peer.uid() != 0 && peer.uid() != geteuid().as_raw() {
        return Err(CallError::Stranger { socket: socket.to_owned(), uid: peer.uid() });
    }
    Ok(UnixStream::from(fd))
}

fn send(stream: &mut UnixStream, mut bytes: &[u8], socket: &Path, deadline: Deadline) -> Result<(), CallError> {
    while !bytes.is_empty() {
        let left = remaining(socket, deadline)?;
        stream.set_write_timeout(Some(left)).map_err(|e| broken(e, socket, deadline))?;
        match stream.write(bytes) {
            Ok(sent) => bytes = &bytes[sent..],
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(broken(e, socket, deadline)),
        }
    }
    Ok(())
}

/// Reads one line, without its newline.
fn receive(stream: &mut UnixStream, socket: &Path, deadline: Deadline) -> Result<Vec<u8>, CallError> {
    let garbled = |reason: String| CallError::Garbled { socket: socket.to_owned(), reason };
    let mut reply = Vec::new();
    let mut chunk = [0; 8192];
    loop {
        let left = remaining(socket, deadline)?;
        stream.set_read_timeout(Some(left)).map_err(|e| broken(e, socket, deadline))?;
        match stream.read(&mut chunk) {
            Ok(0) => return Err(CallError::HungUp { socket: socket.to_owned(), bytes: reply.len() }),
            Ok(len) => {
                let end = chunk[..len].iter().position(|b| *b == b'\n');
                reply.extend_from_slice(&chunk[..end.unwrap_or(len)]);
                if reply.len() > MAX_REPLY_BYTES {
                    return Err(garbled(format!("more than {MAX_REPLY_BYTES} bytes")));
                }
                if end.is_some() {
                    return Ok(reply);
                }
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(broken(e, socket, deadline)),
        }
    }
}
