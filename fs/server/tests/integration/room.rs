//! Clients that use more files than they have room for leases of: they do with fewer, lose nothing, and believe nothing that is not so.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientOptions, Filesystem};
use forebay_testbed::directories::{directory, make, names, read};
use forebay_testbed::{Plan, Testbed, until};
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::SetAttr;

const ROOT: Cred = Cred::ROOT;
const SOON: Duration = Duration::from_secs(60);
const MOST: usize = 40;

fn with_room_for(most_leases: usize) -> ClientOptions {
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

/// A mount that had made 400,000 files in one directory did little else but give leases back, the same ones again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_makes_very_many_files_keeps_leases_of_the_last() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating_with("one", with_room_for(MOST)).await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    let made = make_files(&one, dir, 25 * MOST).await;
    until("there is room again", SOON, async || one.leases() <= MOST).await;
    assert!(!one.has_lease(made[0]) && one.is_mirrored(made[made.len() - 1]));
    assert_eq!(names(&other, dir).await.len(), made.len());
    for (n, ino) in made.iter().enumerate().step_by(17) {
        assert_eq!(read(&other, dir, &format!("f{n}")).await, content(n));
        let set = other.set(&ROOT, *ino, SetAttr { mode: Some(0o604), ..SetAttr::default() }).await.unwrap();
        assert_eq!(one.getattr(*ino).await.unwrap().mode, set.mode, "f{n}");
    }
}

/// A directory that is given back unasked may be delegated anew before its leader hears of the former: what is done in it then would be refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_has_room_for_nothing_loses_nothing() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating_with("one", with_room_for(0)).await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    let made = make_files(&one, dir, 200).await;
    until("nothing is believed", SOON, async || one.leases() == 0).await;
    for n in 0..made.len() {
        assert_eq!(read(&other, dir, &format!("f{n}")).await, content(n));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_only_looks_makes_room_too() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, looker) =
        (world.mount_delegating("one").await, world.mount_delegating_with("looker", with_room_for(MOST)).await);
    let dir = directory(&one, b"d").await;
    let made = make_files(&one, dir, 5 * MOST).await;
    for ino in &made {
        looker.getattr(*ino).await.unwrap();
    }
    until("there is room again", SOON, async || looker.leases() <= MOST).await;
    assert!(!looker.has_lease(made[0]) && looker.has_lease(made[made.len() - 1]));
}
