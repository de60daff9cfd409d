use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::VERSION;
use forebay_wire::frame::{Kind, Service};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use super::*;
use crate::frame_io::Frame;
use crate::frame_io::tests::encoded;
use crate::socket::{TcpListener, TcpStream};

const PAYLOAD_BYTES: usize = 40_000;

/// Memory that must be written in order.
struct Appended(watch::Sender<Vec<u8>>);

impl SharedMemory for Appended {
    fn copy_in(&self, at: usize, bytes: &[u8]) {
        assert_eq!(at, self.0.borrow().len());
        self.0.send_modify(|all| all.extend_from_slice(bytes));
    }

    fn receive(&self, socket: BorrowedFd<'_>, at: usize, len: usize) -> io::Result<usize> {
        let mut bytes = vec![0; len];
        let got = std::fs::File::from(socket.try_clone_to_owned()?).read(&mut bytes)?;
        self.copy_in(at, &bytes[..got]);
        Ok(got)
    }

    fn words(&self, _: usize, _: usize) -> &[AtomicU64] {
        panic!("a connection never reads shared memory")
    }
}

#[tokio::test]
async fn nothing_is_written_after_the_caller_has_left_and_the_next_reply_is_intact() {
    let listener = TcpListener::bind("127.0.0.1:0".parse::<std::net::SocketAddr>().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let near = TcpStream::connect(address.as_str()).await.unwrap();
    let (mut far, _) = listener.accept().await.unwrap();
    let (read_half, _write_half) = crate::stream::split(near, crate::stream::Protection::Clear);
    let mut from = read_half.into_frames(VERSION);

    let payload: Bytes = (0..PAYLOAD_BYTES).map(|n| (n % 251) as u8).collect();
    let frame = Frame::new(VERSION, Service::Chunk, Kind::Reply, 1, Duration::ZERO, vec![7], payload.clone()).unwrap();
    let raw = encoded(&[frame]);
    let memory = Arc::new(Appended(watch::Sender::new(Vec::new())));
    let guard = LandingGuard::new(Destination { memory: memory.clone(), at: 0 }, PAYLOAD_BYTES);
    let (landing, mut written) = (guard.0.clone(), memory.0.subscribe());
    let send = async {
        let (early, late) = raw.split_at(raw.len() - 1000);
        far.write_all(early).await.unwrap();
        written.wait_for(|all| all.len() == PAYLOAD_BYTES - 1000).await.unwrap();
        drop(guard);
        far.write_all(late).await.unwrap();
        far.write_all(&raw).await.unwrap();
    };
    let receive = async {
        let pending = from.header().await.unwrap().unwrap();
        from.parts_in_place(&pending, &landing).await.unwrap();
        let pending = from.header().await.unwrap().unwrap();
        from.parts(&pending).await.unwrap().1
    };
    let ((), next) =
        tokio::time::timeout(Duration::from_secs(20), async { tokio::join!(send, receive) }).await.unwrap();
    assert_eq!(next, payload);
    assert_eq!(memory.0.borrow()[..], payload[..PAYLOAD_BYTES - 1000]);
    assert!(!landing.is_filled.load(Ordering::Acquire));
}
