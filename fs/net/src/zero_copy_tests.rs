use std::time::Duration;

use forebay_wire::VERSION;
use forebay_wire::frame::{Kind, Service};
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};

use super::*;
use crate::frame_io::Frame;
use crate::lib_tests::listener;
use crate::send_queue::{OutgoingFrame, SendQueue};
use crate::socket;
use crate::stream::{Protection, split};

const LONG: Duration = Duration::from_secs(60);

/// A connection over loopback, where the kernel keeps a buffer until the peer has room for it, and then copies it.
async fn sockets() -> (socket::TcpStream, socket::TcpStream) {
    let (listener, address) = listener().await;
    let near = socket::TcpStream::connect(address.as_str()).await.unwrap();
    (near, listener.accept().await.unwrap().0)
}

async fn connect() -> (ZeroCopy, socket::TcpStream) {
    let (near, peer) = sockets().await;
    (ZeroCopy::new(Arc::new(near.into_split().1)).unwrap(), peer)
}

/// Writes a header and a buffer until the socket is full. Returns what it has accepted, and the buffers.
fn fill(to: &ZeroCopy) -> (Vec<u8>, Vec<Bytes>) {
    let (mut accepted, mut buffers) = (Vec::new(), Vec::new());
    loop {
        let buffer = Bytes::from(vec![buffers.len() as u8; FROM_BYTES]);
        match to.try_write(&[IoSlice::new(b"header"), IoSlice::new(&buffer)], [&buffer].into_iter()) {
            Ok(written) => accepted.extend_from_slice(&[b"header", &buffer[..]].concat()[..written]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return (accepted, buffers),
            Err(error) => panic!("{error}"),
        }
        buffers.push(buffer);
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let polled = async {
        while !holds() {
            // Nothing announces that a buffer or a socket has been freed.
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(LONG, polled).await.expect(what);
}

#[tokio::test]
async fn buffers_outlive_a_closed_connection_until_the_peer_reads_or_resets_it() {
    for is_read in [true, false] {
        let (to, mut peer) = connect().await;
        let ((accepted, buffers), shared) = (fill(&to), Arc::downgrade(&to.0));
        drop(to);
        // Lets the task that collects the reports see the close.
        sleep(Duration::from_millis(20)).await;
        // Of the last one, the socket may have taken only the header.
        assert!(!buffers[buffers.len() - 2].is_unique());
        if is_read {
            let mut received = Vec::new();
            timeout(LONG, peer.read_to_end(&mut received)).await.unwrap().unwrap();
            assert!(received == accepted);
        }
        drop(peer);
        until("the socket is closed", || shared.strong_count() == 0).await;
        until("all buffers are freed", || buffers.iter().all(Bytes::is_unique)).await;
    }
}

impl OutgoingFrame for Frame {
    fn frame(&self) -> &Frame {
        self
    }
}

#[test]
fn a_large_payload_of_a_frame_is_lent_and_outlives_the_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let payloads = [FROM_BYTES - 1, 1 << 20].map(|len| Bytes::from(vec![0; len]));
    let _peer = runtime.block_on(async {
        let (near, peer) = sockets().await;
        let queue = SendQueue::new(split(near, Protection::Clear).1);
        let frame = |payload| Frame::new(VERSION, Service::Chunk, Kind::Reply, 1, LONG, Vec::new(), payload).unwrap();
        assert!(queue.put_all(payloads.clone().map(frame).into()));
        peer
    });
    drop(runtime);
    assert_eq!(payloads.each_ref().map(Bytes::is_unique), [true, false]);
}

#[tokio::test]
async fn a_connection_on_which_the_kernel_copies_stops_lending_and_still_waits_for_room() {
    let (to, mut peer) = connect().await;
    let (accepted, buffers) = fill(&to);
    peer.read_exact(&mut vec![0; accepted.len()]).await.unwrap();
    until("all buffers are freed", || buffers.iter().all(Bytes::is_unique)).await;
    let blocks = async {
        // Late acknowledgements make room a few times.
        while timeout(Duration::from_millis(50), to.writable()).await.is_ok() {
            assert!(fill(&to).1.iter().all(Bytes::is_unique));
        }
    };
    timeout(LONG, blocks).await.expect("a full socket is not writable");
    assert!(to.0.loans().is_stopped);
}

#[test]
fn only_accepted_sends_are_numbered_and_only_their_own_reports_free_and_count_them() {
    let mut loans = Loans::default();
    loans.next_number = u32::MAX - 1;
    let buffers: [Bytes; 6] = std::array::from_fn(|_| vec![0; 100].into());
    let outcomes = [Ok(1), Err(libc::EAGAIN), Ok(2), Err(libc::ENOBUFS), Ok(4), Ok(8)];
    let sent = buffers.iter().zip(outcomes).map(|(buffer, outcome)| {
        let send = |flags| if flags == 0 { Ok(100) } else { outcome.map_err(io::Error::from_raw_os_error) };
        loans.lend(vec![buffer.clone()], send).ok()
    });
    assert_eq!(Vec::from_iter(sent), [Some(1), None, Some(2), Some(100), Some(4), Some(8)]);
    let (lent, before) = (|| Vec::from_iter((0..6).filter(|n| !buffers[*n].is_unique())), zero_copy_bytes());
    assert_eq!(lent(), [0, 2, 4, 5]);
    loans.end(u32::MAX, 0, false);
    assert_eq!((lent(), loans.is_stopped), (vec![0, 5], false));
    loans.end(1, 1, true);
    assert_eq!((lent(), loans.is_stopped), (vec![0], true));
    assert_eq!(zero_copy_bytes() - before, 2 + 4);
}
