//! A blocking client for the node socket, for programs without an async runtime.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use forebay_control::node::{NodeCall, NodeReply, NodeRequest, VERSION};

/// Longest reply, in bytes.
const REPLY_MAX_BYTES: u64 = 1 << 20;

fn remedy(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => "only root can use this socket",
        _ => "is the filesystem mounted here?",
    }
}

/// Why a call to the daemon failed.
#[derive(Debug, thiserror::Error)]
pub enum NodeCallError {
    /// No daemon is listening on the socket.
    #[error("no Forebay client at {}: {source}; {}", socket.display(), remedy(source))]
    Away { socket: PathBuf, source: io::Error },
    /// The connection failed or timed out.
    #[error("the Forebay client at {} did not answer: {source}", socket.display())]
    Broken { socket: PathBuf, source: io::Error },
    /// The reply is invalid.
    #[error("the Forebay client at {} sent an invalid reply ({reason}): install the same release of both programs", socket.display())]
    Garbled {
        socket: PathBuf,
        /// What is wrong.
        reason: String,
    },
}

/// Sends a request to the daemon at `socket` and blocks for at most `timeout` for its reply.
pub fn node_call(socket: &Path, request: NodeRequest, timeout: Duration) -> Result<NodeReply, NodeCallError> {
    let away = |source| NodeCallError::Away { socket: socket.into(), source };
    let broken = |source| NodeCallError::Broken { socket: socket.into(), source };
    let garbled = |reason: String| NodeCallError::Garbled { socket: socket.into(), reason };
    let until = Instant::now() + timeout;
    let mut stream = UnixStream::connect(socket).map_err(away)?;
    let left = |until: Instant| Some(until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1)));
    let mut line =
        serde_json::to_vec(&NodeCall { version: VERSION, request }).map_err(|error| garbled(error.to_string()))?;
    line.push(b'\n');
    stream.set_write_timeout(left(until)).map_err(broken)?;
    stream.write_all(&line).map_err(broken)?;
    stream.set_read_timeout(left(until)).map_err(broken)?;
    let mut reply = Vec::new();
    BufReader::new(stream.take(REPLY_MAX_BYTES)).read_until(b'\n', &mut reply).map_err(broken)?;
    serde_json::from_slice(&reply).map_err(|error| garbled(error.to_string()))
}
