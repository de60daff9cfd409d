//! Test helpers for directories, their files and their shards' leaders.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::map::HostEntry;
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
/// How long a shard may be without a leader: far longer than an election takes.
const LEADERLESS: Duration = Duration::from_secs(60);
/// Interval between leader queries.
const PAUSE: Duration = Duration::from_millis(20);
/// Default number of entries per listing page.
const PAGE: u32 = 100;

/// Creates a world-writable directory in the root.
pub async fn directory(fs: &Filesystem, name: &[u8]) -> InodeId {
    fs.mkdir(&ROOT, fs.root(), name, 0o777).await.unwrap().ino
}

/// Creates directories in the root until one lands on the given shard.
pub async fn directory_of(fs: &Filesystem, shard: ShardId) -> InodeId {
    for n in 0..1000 {
        let dir = directory(fs, format!("{}.{n}", shard.0).as_bytes()).await;
        if dir.shard() == shard {
            return dir;
        }
    }
    panic!("no directory is on {shard}");
}

/// Makes a file with content, as a program would: open, write, close.
pub async fn make(fs: &Filesystem, dir: InodeId, name: &str, content: Bytes) -> InodeId {
    let made = fs.create_open(&ROOT, dir, name.as_bytes(), 0o644.into(), true).await.unwrap().attr;
    fs.write(made.ino, 0, content).await.unwrap();
    fs.release(made.ino).await.unwrap();
    made.ino
}

/// The content of a file.
pub async fn read(fs: &Filesystem, dir: InodeId, name: &str) -> Bytes {
    let ino = fs.lookup(&ROOT, dir, name.as_bytes()).await.unwrap().ino;
    fs.open(&ROOT, ino, true, false).await.unwrap();
    let bytes = fs.read(ino, 0, 1 << 20).await.unwrap();
    fs.release(ino).await.unwrap();
    bytes
}

/// All names of a directory, in the order of a listing.
pub async fn names(fs: &Filesystem, dir: InodeId) -> Vec<String> {
    names_by(fs, dir, PAGE).await
}

/// [`names`] with the given page size.
pub async fn names_by(fs: &Filesystem, dir: InodeId, page: u32) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), 0);
    loop {
        let (entries, end) = fs.readdir(&ROOT, dir, after, page, true).await.unwrap();
        after = entries.last().map_or(after, |entry| entry.cookie);
        let own = entries.iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned());
        all.extend(own.filter(|name| name != "." && name != ".."));
        if end {
            return all;
        }
    }
}

/// Returns a shard's leader as a host index, and its term.
pub async fn leader(fs: &Filesystem, shard: ShardId) -> (usize, u64) {
    let end = Instant::now() + LEADERLESS;
    loop {
        let status = fs.status().await.unwrap();
        let term = |host: &HostEntry| {
            let all = status.replicas.iter().filter(|(of, _)| *of == host.id).flat_map(|(_, replicas)| replicas);
            all.filter(|replica| replica.shard == shard && replica.leads).map(|replica| replica.term).max()
        };
        let led = status.map.hosts.iter().enumerate().filter_map(|(place, host)| Some((place, term(host)?)));
        if let Some(leader) = led.max_by_key(|(_, term)| *term) {
            return leader;
        }
        assert!(Instant::now() < end, "no host reports leading {shard}");
        tokio::time::sleep(PAUSE).await;
    }
}
