//! Small scattered reads: the read-around cache and strided prefetch.

use bytes::Bytes;
use forebay_client::{ClientOptions, Filesystem};
use forebay_net::call_chunk;
use forebay_testbed::directories::make;
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{ByteRange, Cred, DriveId, InodeId, limits};
use forebay_wire::chunk::{ChunkReply, ChunkRequest};

const CHUNK: usize = limits::CHUNK_MAX_BYTES;
const LEN: usize = 4096;

async fn reader(world: &Testbed, name: &str, file: InodeId) -> Filesystem {
    let options = ClientOptions { read_around_bytes: 64 << 20, ..ClientOptions::default() };
    let fs = world.mount_delegating_with(name, options).await;
    fs.open(&Cred::ROOT, file, true, false).await.unwrap();
    fs
}

/// Prefetched records match the file and are in memory before they are read, so those reads need no drive request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strided_reads_are_prefetched() {
    const STEP: usize = 5 << 20;
    let world = Testbed::start(Plan::SIX).await;
    let (writer, content) = (world.mount("writer").await, pattern(10 * STEP, 7));
    let file = make(&writer, writer.root(), "matrix", content.clone()).await;
    writer.unmount().await.unwrap();
    let fs = reader(&world, "reader", file).await;
    let read = |n: usize| {
        let (fs, at) = (fs.clone(), n * STEP);
        fs.reads(1, file, ByteRange::new(at as u64, LEN as u64));
        let wanted = content.slice(at..at + LEN);
        async move { assert!(fs.read(file, at as u64, LEN as u32).await.unwrap() == wanted, "wrong data at {at}") }
    };
    for n in 0..4 {
        read(n).await;
    }
    until("the next record is here", TIMEOUT, async || fs.read_around_usage() == LEN as u64).await;
    for n in 4..10 {
        read(n).await;
    }
    fs.unmount().await.unwrap();
}

/// Three drives lose their chunks, and parity covers only two.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_and_surviving_chunks_are_readable_in_a_lost_stripe() {
    let world = Testbed::start(Plan::SIX).await;
    let (writer, content) = (world.mount("writer").await, pattern(4 * CHUNK, 7));
    let file = make(&writer, writer.root(), "table", content.clone()).await;
    writer.unmount().await.unwrap();
    let check = |fs: Filesystem, at: usize| {
        let wanted = content.slice(at..at + LEN);
        async move { assert!(fs.read(file, at as u64, LEN as u32).await.unwrap() == wanted, "wrong data at {at}") }
    };
    let near = reader(&world, "near", file).await;
    check(near.clone(), 0).await;
    check(near.clone(), 2 * LEN).await;
    for n in 3..6 {
        let delete = ChunkRequest::Delete { drive: DriveId(n as u32 + 1), chunks: world.chunks(n).await };
        let peer = world.cluster("vandal").peer(&world.addresses()[n]);
        let reply = call_chunk(&peer, &delete, Bytes::new(), TIMEOUT).await;
        assert!(matches!(reply, Ok((ChunkReply::Deleted, _))), "{reply:?}");
    }
    for chunk in 0..4 {
        check(near.clone(), chunk * CHUNK + 5 * LEN).await;
    }
    let far = reader(&world, "far", file).await;
    let mut left = 0;
    for n in 0..3 {
        for (_, index) in world.chunks(n).await.into_iter().filter(|(_, index)| *index < 4) {
            left += 1;
            for place in 0..4 {
                check(far.clone(), usize::from(index) * CHUNK + place * LEN).await;
            }
        }
    }
    assert!(left > 0, "one of four is on three of six drives");
    near.unmount().await.unwrap();
    far.unmount().await.unwrap();
}
