//! Files of known content, of several sizes, in the root of the filesystem.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_net::call_chunk;
use forebay_types::{Cred, DriveId, Epoch, StripeId};
use forebay_wire::chunk::{ChunkReply, ChunkRequest};
use forebay_wire::meta::NewNode;

use crate::{TIMEOUT, Testbed};

const ROOT: Cred = Cred::ROOT;

/// Returns `len` bytes whose blocks are unique to `seed` (splitmix64 of Steele, Lea and Flood, 2014).
pub fn pattern(len: usize, seed: u32) -> Bytes {
    let word = |i: usize| {
        let mut x = (u64::from(seed) << 32 | i as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (x ^ x >> 31).to_le_bytes()
    };
    (0..len.div_ceil(8)).flat_map(word).take(len).collect::<Vec<u8>>().into()
}

/// Returns the contents of test file `number`.
pub fn content(number: u32) -> Bytes {
    pattern([300_000, 20_000, 1_400_000, 70_000][number as usize % 4], number)
}

/// Writes a test file durably.
pub async fn write_file(fs: &Filesystem, number: u32) {
    let name = format!("f{number}");
    let entry = fs.create(&ROOT, fs.root(), name.as_bytes(), NewNode::File, 0o644, true).await;
    let ino = entry.unwrap_or_else(|error| panic!("{name} cannot be made: {error}")).attr.ino;
    fs.open(&ROOT, ino, true, true).await.unwrap();
    fs.write(ino, 0, content(number)).await.unwrap_or_else(|error| panic!("{name} cannot be written: {error}"));
    fs.fsync(ino).await.unwrap_or_else(|error| panic!("{name} cannot be synced: {error}"));
    fs.release(ino).await.unwrap();
}

/// Writes the first `count` test files.
pub async fn write_files(fs: &Filesystem, count: u32) {
    for number in 0..count {
        write_file(fs, number).await;
    }
}

/// Reads a file and compares.
pub async fn check_file(fs: &Filesystem, number: u32) {
    let name = format!("f{number}");
    let attr = fs.lookup(&ROOT, fs.root(), name.as_bytes()).await.unwrap_or_else(|e| panic!("{name}: {e}"));
    fs.open(&ROOT, attr.ino, true, false).await.unwrap();
    let read = fs.read_all(attr.ino, 4 << 20).await.unwrap_or_else(|error| panic!("{name} cannot be read: {error}"));
    assert!(read == content(number), "{name} is not what was written");
    fs.release(attr.ino).await.unwrap();
}

/// A background task that writes and verifies files until it is stopped.
pub struct Writer {
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<u32>,
}

impl Writer {
    /// Starts writing; `first` files already exist.
    pub fn start(fs: &Filesystem, first: u32) -> Self {
        let (fs, stop) = (fs.clone(), Arc::new(AtomicBool::new(false)));
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut next = first;
            // At this pace the small drives last for some minutes.
            let mut pace = tokio::time::interval(Duration::from_millis(150));
            while !stopped.load(Ordering::Relaxed) {
                pace.tick().await;
                write_file(&fs, next).await;
                check_file(&fs, next / 2).await;
                next += 1;
            }
            next
        });
        Self { stop, task }
    }

    /// Stops writing, and returns the number of files.
    pub async fn end(self) -> u32 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("no error and no wrong byte")
    }
}

impl Testbed {
    /// Verifies the first `count` files through a new client with an empty cache.
    pub async fn check_files(&self, count: u32) {
        let reader = self.mount("reader").await;
        for number in 0..count {
            check_file(&reader, number).await;
        }
        reader.unmount().await.unwrap();
    }

    /// Lists the chunks on a host's drive.
    pub async fn chunks(&self, n: usize) -> Vec<(StripeId, u8)> {
        let peer = self.cluster("lister").peer(&self.addresses()[n]);
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let request = ChunkRequest::List { drive: DriveId(n as u32 + 1), epoch: Epoch(0), after, limit: 1000 };
            let reply = call_chunk(&peer, &request, Bytes::new(), TIMEOUT).await;
            let Ok((ChunkReply::Listed { chunks, end }, _)) = reply else { panic!("{reply:?}") };
            after = chunks.last().copied();
            all.extend(chunks);
            if end {
                return all;
            }
        }
    }
}
