//! Compressed data reads back unchanged: in any range, after partial overwrites and with hosts down. The savings are
//! reported.

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_testbed::files::pattern;
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed};
use forebay_types::{ByteRange, Compression, Cred, InodeId, Location, Owner};
use forebay_wire::cluster::{AdminRequest, ClusterReply};
use forebay_wire::meta::{NewNode, SetAttr};

const ROOT: Cred = Cred::ROOT;
const MIB: usize = 1 << 20;
/// Polling interval for a shard's usage, because clients are not notified when a closed file is freed.
const PAUSE: Duration = Duration::from_millis(20);

/// Generates distinct log lines, which compress to about 1/3 of their size.
fn text(len: usize) -> Vec<u8> {
    let mut all = Vec::with_capacity(len + 100);
    for n in 0u64.. {
        if all.len() >= len {
            break;
        }
        let number = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        all.extend_from_slice(
            format!("step {n}: loss {number} after {} samples, still converging\n", n * 32).as_bytes(),
        );
    }
    all.truncate(len);
    all
}

async fn compress(world: &Testbed, compression: Compression) {
    let request = AdminRequest::UpdateFs { name: FILESYSTEM.into(), compression };
    let reply = world.cluster("administrator").administer(request).await.unwrap();
    assert!(matches!(reply, ClusterReply::Filesystem { .. }), "{reply:?}");
}

async fn write(fs: &Filesystem, name: &str, content: &[u8]) -> InodeId {
    let ino = fs.create(&ROOT, fs.root(), name.as_bytes(), NewNode::File, 0o644, true).await.unwrap().attr.ino;
    fs.open(&ROOT, ino, true, true).await.unwrap();
    for (n, part) in content.chunks(MIB).enumerate() {
        fs.write(ino, (n * MIB) as u64, Bytes::copy_from_slice(part)).await.unwrap();
    }
    fs.fsync(ino).await.unwrap();
    ino
}

/// Returns how many of a file's bytes are in compressed frames.
async fn compressed_bytes(fs: &Filesystem, ino: InodeId) -> u64 {
    let (_, extents) = fs.mover().extents_of(ino, ByteRange::new(0, u64::MAX)).await.unwrap();
    let compressed = extents.iter().filter(|extent| matches!(extent.location, Location::Compressed(_)));
    compressed.map(|extent| extent.range.len).sum()
}

async fn check(fs: &Filesystem, ino: InodeId, content: &[u8]) {
    assert!(fs.read_all(ino, 1 << 30).await.unwrap() == content, "another file was read");
    // Read scattered ranges that cross block, frame and stripe boundaries.
    for n in 0..60_usize {
        let at = n * 104_729 % content.len();
        let len = (1 + n * n * 97).min(content.len() - at);
        let read = fs.read(ino, at as u64, len as u32).await.unwrap();
        assert!(read == content[at..at + len], "{len} bytes at {at}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_data_reads_back_and_savings_are_reported() {
    let mut world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    for compression in [Compression::Lz4, Compression::Zstd] {
        compress(&world, compression).await;
        let before = fs.usage().await.unwrap();
        // The client takes the setting from the map, so fetch the newest one.
        fs.cluster().current_map().await.unwrap();
        let mut content = text(5 * MIB + 12_345);
        let ino = write(&fs, &compression.to_string(), &content).await;
        assert_eq!(compressed_bytes(&fs, ino).await, 5 * MIB as u64, "but for the end, which is short");
        check(&fs, ino, &content).await;
        let after = fs.usage().await.unwrap();
        let saved = after.saved_bytes - before.saved_bytes;
        assert_eq!(after.bytes - before.bytes, content.len() as u64);
        assert!(saved > content.len() as u64 / 2 && saved < content.len() as u64, "{saved}");
        let owned = fs.quota().usage(&[Owner::User(0)]).await.unwrap()[0].0;
        assert_eq!((owned.saved_bytes, owned.bytes), (after.saved_bytes, after.bytes));
        // Overwrite the middle of some frames with uncompressed data, then truncate.
        for at in [70_000, MIB - 10, 3 * MIB + 77_777] {
            let data = pattern(20_000, at as u32);
            content[at..at + data.len()].copy_from_slice(&data);
            fs.write(ino, at as u64, data).await.unwrap();
            fs.fsync(ino).await.unwrap();
        }
        content.truncate(5 * MIB - 999);
        let set = SetAttr { size: Some(content.len() as u64), ..SetAttr::default() };
        fs.truncate(&ROOT, ino, set).await.unwrap();
        check(&world.mount("other").await, ino, &content).await;
        for host in [1, 4] {
            world.kill(host);
        }
        check(&fs, ino, &content).await;
        for host in [1, 4] {
            world.restart(host).await;
        }
        fs.unlink(&ROOT, fs.root(), compression.to_string().as_bytes()).await.unwrap();
        fs.release(ino).await.unwrap();
        let until = Instant::now() + TIMEOUT;
        while fs.usage().await.unwrap() != before {
            assert!(Instant::now() < until, "something is left of it: {}", fs.usage().await.unwrap());
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_stored_raw_if_incompressible_or_compression_is_off() {
    let world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    let noise = pattern(3 * MIB, 7);
    let ino = write(&fs, "noise", &noise).await;
    assert_eq!(compressed_bytes(&fs, ino).await, 0);
    check(&fs, ino, &noise).await;
    compress(&world, Compression::None).await;
    fs.cluster().current_map().await.unwrap();
    let content = text(2 * MIB);
    let ino = write(&fs, "text", &content).await;
    assert_eq!(compressed_bytes(&fs, ino).await, 0);
    assert_eq!(fs.usage().await.unwrap().saved_bytes, 0);
    check(&fs, ino, &content).await;
}
