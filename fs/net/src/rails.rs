//! Hosts with several addresses (*rails*), written as `10.0.0.1:7440+10.1.0.1:7440`.
//!
//! Each connection of a [`Peer`](crate::Peer) has a rail of its own, and takes another while that one is down. The
//! kernel notices a failure: it ends a connection whose data stays unacknowledged.

use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use crate::handshake::Purpose;
use crate::socket::{self, TcpStream};

/// How long a rail may take to connect before the next one is tried too.
const HEAD_START: Duration = Duration::from_millis(250);
/// How long data may stay unacknowledged. A busy host also stops reading chunks, so those get longer.
const SILENCE: Duration = Duration::from_secs(1);
const CHUNK_SILENCE: Duration = Duration::from_secs(3);
/// The pause between probes of a rail that is down doubles from the first to the second. A node may lack it for good.
const PROBE_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The single addresses in a host's address.
pub fn rails(address: &str) -> impl Iterator<Item = &str> {
    address.split('+')
}

/// Connects to the rail with the index `first`, or to another one. Returns the index that it has reached.
pub(crate) async fn connect(address: &str, first: usize, purpose: Purpose) -> io::Result<(TcpStream, usize)> {
    let all = Vec::from_iter(rails(address));
    if all.len() == 1 {
        let stream = TcpStream::connect(address).await?;
        return socket::configure(&stream, socket::DEAD_AFTER).map(|()| (stream, 0));
    }
    let (mut attempts, mut errors, mut begun) = (FuturesUnordered::new(), Vec::new(), 0);
    loop {
        if begun < all.len() {
            let rail = (first + begun) % all.len();
            attempts.push(attempt(all[rail], rail));
            begun += 1;
        }
        match timeout(HEAD_START, attempts.next()).await {
            Ok(Some((Ok(stream), rail))) => {
                let silence = if purpose == Purpose::Chunks { CHUNK_SILENCE } else { SILENCE };
                return socket::configure(&stream, silence).map(|()| (stream, rail));
            }
            Ok(Some((Err(error), rail))) => errors.push(format!("{}: {error}", all[rail])),
            Ok(None) => return Err(io::Error::other(errors.join("; "))),
            Err(_) => {}
        }
    }
}

async fn attempt(address: &str, rail: usize) -> (io::Result<TcpStream>, usize) {
    (TcpStream::connect(address).await, rail)
}

/// Waits until a rail accepts a connection.
pub(crate) async fn until_up(rail: &str) {
    let (mut pause, longest) = PROBE_PAUSES;
    loop {
        // Nothing announces that a network works again.
        sleep(pause).await;
        if matches!(timeout(HEAD_START, TcpStream::connect(rail)).await, Ok(Ok(_))) {
            return;
        }
        pause = longest.min(2 * pause);
    }
}
