//! Clients that use more files than their lease limit allows: they evict leases, lose nothing, and never cache stale
//! state.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientOptions, Filesystem};
use forebay_testbed::directories::{directory, directory_of, leader, make, names, read};
use forebay_testbed::{Plan, Testbed, until};
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::meta::{DirEntry, SetAttr};

const ROOT: Cred = Cred::ROOT;
const SOON: Duration = Duration::from_secs(60);
const MAX_LEASES: usize = 40;

fn with_lease_limit(most_leases: usize) -> ClientOptions {
    ClientOptions { most_leases, ..ClientOptions::default() }
}

fn content(n: usize) -> Bytes {
    format!("content of {n}").into()
}

async fn make_files(fs: &Filesystem, dir: InodeId, count: usize) -> Vec<InodeId> {
    let mut made = Vec::new();
    for n in 0..count {
        made.push(make(fs, dir, &format!("f{n}"), content(n)).await);
        if n % 25 == 0 {
            fs.sync_names().await.unwrap();
        }
    }
    fs.sync_names().await.unwrap();
    made
}

/// A client that creates very many files in one directory must not spend its time releasing the same leases repeatedly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creator_of_many_files_keeps_the_newest_leases() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) =
        (world.mount_delegating_with("one", with_lease_limit(MAX_LEASES)).await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    let made = make_files(&one, dir, 25 * MAX_LEASES).await;
    until("there is capacity again", SOON, async || one.leases() <= MAX_LEASES).await;
    assert!(!one.has_lease(made[0]) && one.is_delegated_file(made[made.len() - 1]));
    assert_eq!(names(&other, dir).await.len(), made.len());
    for (n, ino) in made.iter().enumerate().step_by(17) {
        assert_eq!(read(&other, dir, &format!("f{n}")).await, content(n));
        let set = other.set(&ROOT, *ino, SetAttr { mode: Some(0o604), ..SetAttr::default() }).await.unwrap();
        assert_eq!(one.getattr(*ino).await.unwrap().mode, set.mode, "f{n}");
    }
}

/// If a client released a directory unasked, it could be delegated again before the leader saw the release. The
/// operations under the new delegation would then be rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_limit_of_zero_loses_nothing() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating_with("one", with_lease_limit(0)).await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    let made = make_files(&one, dir, 200).await;
    until("nothing is cached", SOON, async || one.leases() == 0).await;
    for n in 0..made.len() {
        assert_eq!(read(&other, dir, &format!("f{n}")).await, content(n));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_client_evicts_leases_too() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, looker) = (
        world.mount_delegating("one").await,
        world.mount_delegating_with("looker", with_lease_limit(MAX_LEASES)).await,
    );
    let dir = directory(&one, b"d").await;
    let made = make_files(&one, dir, 5 * MAX_LEASES).await;
    for ino in &made {
        looker.getattr(*ino).await.unwrap();
    }
    until("there is capacity again", SOON, async || looker.leases() <= MAX_LEASES).await;
    assert!(!looker.has_lease(made[0]) && looker.has_lease(made[made.len() - 1]));
}

/// A listing can take leases faster than the client can release them, so memory would otherwise grow with the
/// directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_listing_stays_within_the_lease_limit() {
    const PAGE: u32 = 10;
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, looker) = (
        world.mount_delegating("one").await,
        world.mount_delegating_with("looker", with_lease_limit(MAX_LEASES)).await,
    );
    let dir = directory(&one, b"d").await;
    let made = make_files(&one, dir, 10 * MAX_LEASES).await;
    one.unmount().await.unwrap();
    let (mut listed, mut end) = (Vec::<DirEntry>::new(), false);
    while !end {
        let after = listed.last().map_or(0, |entry| entry.cookie);
        let page = looker.readdir(&ROOT, dir, after, PAGE, true).await.unwrap();
        listed.extend(page.0);
        end = page.1;
        assert!(looker.leases() <= MAX_LEASES, "{} leases with {} entries", looker.leases(), listed.len());
    }
    listed.retain(|entry| entry.name.starts_with(b"f"));
    assert_eq!(listed.iter().map(|entry| entry.ino).collect::<Vec<_>>(), made);
    let with_attrs = listed.iter().filter(|entry| entry.attr.is_some()).count();
    assert!((MAX_LEASES / 2..=MAX_LEASES).contains(&with_attrs), "{with_attrs} are returned with attributes");
    for (n, ino) in made.iter().enumerate() {
        assert_eq!(looker.getattr(*ino).await.unwrap().size, content(n).len() as u64);
    }
    until("there is capacity again", SOON, async || looker.leases() <= MAX_LEASES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_eviction_continues_past_an_unresponsive_leader() {
    let world = Testbed::start_wired(Plan::SIX).await;
    let (one, looker) =
        (world.mount("one").await, world.mount_delegating_with("looker", with_lease_limit(MAX_LEASES)).await);
    let (far, near) = (directory_of(&one, ShardId(1)).await, directory_of(&one, ShardId(2)).await);
    let apart = async || leader(&one, far.shard()).await.0 != leader(&one, near.shard()).await.0;
    until("leaders are spread", SOON, apart).await;
    let (old, new) = (make_files(&one, far, MAX_LEASES / 2).await, make_files(&one, near, 2 * MAX_LEASES).await);
    for ino in &old {
        looker.getattr(*ino).await.unwrap();
    }
    world.stall("looker", leader(&one, far.shard()).await.0);
    for ino in &new {
        looker.getattr(*ino).await.unwrap();
    }
    one.set(&ROOT, old[0], SetAttr { mode: Some(0o604), ..SetAttr::default() }).await.unwrap();
    assert!(!looker.has_lease(old[0]), "it was changed");
    until("there is capacity again", SOON, async || looker.leases() <= MAX_LEASES).await;
    assert!(!looker.has_lease(new[0]) && looker.has_lease(new[new.len() - 1]));
}
