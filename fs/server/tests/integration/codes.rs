//! For every erasure code that clusters use, losing as many hosts as there are parity chunks loses no data.
//!
//! Set `FOREBAY_SEED=N` to kill the same hosts again.

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_testbed::files::{check_file, pattern, write_file, write_files};
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Cred, Geometry, InodeId};
use forebay_wire::meta::NewNode;

const ROOT: Cred = Cred::ROOT;
/// Files written before hosts die. Enough for at least one of each size.
const FILES: u32 = 8;
/// Size of the file that is overwritten repeatedly. It spans several stripes with every code.
const LARGE: usize = 6_000_000;

/// A file and its expected contents.
struct Rewritten {
    ino: InodeId,
    model: Vec<u8>,
    turn: u32,
}

impl Rewritten {
    async fn make(fs: &Filesystem) -> Self {
        let ino = fs.create(&ROOT, fs.root(), b"rewritten", NewNode::File, 0o644, true).await.unwrap().attr.ino;
        let mut file = Self { ino, model: vec![0; LARGE], turn: 0 };
        file.write(fs, 0, LARGE).await;
        file
    }

    /// Overwrites a range and syncs it.
    async fn write(&mut self, fs: &Filesystem, at: usize, len: usize) {
        self.turn += 1;
        let bytes: Bytes = pattern(len, 1_000_000 + self.turn);
        self.model[at..at + len].copy_from_slice(&bytes);
        fs.open(&ROOT, self.ino, true, true).await.unwrap();
        fs.write(self.ino, at as u64, bytes).await.unwrap();
        fs.fsync(self.ino).await.unwrap();
        fs.release(self.ino).await.unwrap();
    }

    /// Overwrites ranges of several sizes: within a block, across blocks and across stripes.
    async fn rewrite(&mut self, fs: &Filesystem) {
        for (at, len) in [(4_000, 200), (100_000, 70_000), (1_000_001, 2_345_678), (LARGE - 5_000, 5_000)] {
            self.write(fs, at, len).await;
        }
    }

    async fn check(&self, fs: &Filesystem) {
        fs.open(&ROOT, self.ino, true, false).await.unwrap();
        assert!(fs.read_all(self.ino, 2 * LARGE as u32).await.unwrap() == self.model, "turn {}", self.turn);
        fs.release(self.ino).await.unwrap();
    }
}

/// Reads everything through a new client with empty caches.
async fn check(world: &Testbed, files: u32, rewritten: &Rewritten) {
    let reader = world.mount("reader").await;
    for number in 0..files {
        check_file(&reader, number).await;
    }
    rewritten.check(&reader).await;
    reader.unmount().await.unwrap();
}

/// Picks as many random hosts as there are parity chunks.
fn victims(plan: &Plan) -> Vec<usize> {
    let drawn = std::env::var("FOREBAY_SEED").ok().and_then(|text| text.parse().ok());
    let seed: u32 = drawn.unwrap_or_else(std::process::id);
    let mut hosts: Vec<usize> = (0..plan.hosts).collect();
    hosts.sort_by_key(|host| pattern(8, seed.wrapping_mul(32) + *host as u32));
    hosts.truncate(plan.geometry.parity.into());
    println!("FOREBAY_SEED={seed}: {hosts:?} of {} hosts with {} die", plan.hosts, plan.geometry);
    hosts
}

async fn outlives_any_loss_that_it_promises_to(hosts: usize, data: u8, parity: u8) {
    let plan = Plan { hosts, geometry: Geometry { data, parity }, drive_bytes: 64 << 20, ..Plan::THREE };
    let mut world = Testbed::start(plan).await;
    let fs = world.mount("one").await;
    write_files(&fs, FILES).await;
    let mut rewritten = Rewritten::make(&fs).await;
    rewritten.rewrite(&fs).await;
    let victims = victims(&plan);
    victims.iter().for_each(|host| world.kill(*host));
    check(&world, FILES, &rewritten).await;
    for number in FILES..2 * FILES {
        write_file(&fs, number).await;
    }
    rewritten.rewrite(&fs).await;
    check(&world, 2 * FILES, &rewritten).await;
    for host in victims {
        world.restart(host).await;
    }
    check(&world, 2 * FILES, &rewritten).await;
    fs.unmount().await.unwrap();
    world.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_and_none() {
    outlives_any_loss_that_it_promises_to(1, 1, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_and_one() {
    outlives_any_loss_that_it_promises_to(3, 1, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_and_one() {
    outlives_any_loss_that_it_promises_to(3, 2, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_and_two() {
    outlives_any_loss_that_it_promises_to(6, 4, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_and_two() {
    outlives_any_loss_that_it_promises_to(7, 5, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eight_and_two() {
    outlives_any_loss_that_it_promises_to(10, 8, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_sixteen_and_four() {
    outlives_any_loss_that_it_promises_to(20, 16, 4).await;
}
