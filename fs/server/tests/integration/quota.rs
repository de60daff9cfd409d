//! Quotas on a whole cluster: budgets are distributed, enforced, and survive host failures.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Cred, Errno, InodeId, Limits, Owner, Quota, ShardId, Space};
use forebay_wire::meta::{NewNode, QuotaChange, RenameHow};
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
/// Timeout for a quota change to reach every shard.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);

fn alice() -> Cred {
    Cred { uid: 1000, gid: 1000, groups: Vec::new() }
}

fn hard(bytes: Option<u64>, inodes: Option<u64>) -> Quota {
    Quota { hard: Limits { bytes, inodes }, ..Quota::default() }
}

async fn until(what: &str, fs: &Filesystem, owner: Owner, done: impl Fn(Space, bool) -> bool) {
    let until = Instant::now() + PROPAGATION_TIMEOUT;
    loop {
        let (used, limited) = fs.quota().usage(&[owner]).await.unwrap()[0];
        if done(used, limited) {
            return;
        }
        assert!(Instant::now() < until, "{what}: {owner} has {used:?}, limited: {limited}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until no quota is defined.
async fn wait_no_quotas(fs: &Filesystem) {
    let gone = Instant::now() + PROPAGATION_TIMEOUT;
    while !fs.quota().list().await.unwrap().is_empty() {
        assert!(Instant::now() < gone, "the definition stays");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn limit(fs: &Filesystem, owner: Owner, quota: Quota) {
    fs.quota().update(QuotaChange::Set { owner, quota }).await.unwrap();
    until("limited", fs, owner, |_, limited| limited).await;
}

async fn directory(fs: &Filesystem, parent: InodeId, name: &str) -> InodeId {
    fs.mkdir(&ROOT, parent, name.as_bytes(), 0o777).await.unwrap().ino
}

/// Creates a file of `bytes` as an application would, and syncs it.
async fn write(fs: &Filesystem, cred: &Cred, dir: InodeId, name: &str, bytes: usize) -> Result<(), ClientError> {
    let made = fs.create_open(cred, dir, name.as_bytes(), 0o644.into(), true).await?.attr.ino;
    let written = async {
        for at in (0..bytes).step_by(1 << 20) {
            let len = (bytes - at).min(1 << 20);
            fs.write(made, at as u64, Bytes::from(vec![7; len])).await?;
        }
        fs.fsync(made).await
    };
    let written = written.await;
    let _ = fs.release(made).await;
    written
}

fn is_quota<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Posix(Errno::Quota)))
}

#[tokio::test(flavor = "multi_thread")]
async fn user_gets_exactly_the_quota_across_shards() {
    let testbed = Testbed::start(Plan::THREE).await;
    let fs = testbed.mount("client").await;
    let mut dirs = Vec::new();
    for n in 0..8 {
        dirs.push(directory(&fs, fs.root(), &format!("d{n}")).await);
    }
    let owner = Owner::User(1000);
    let most = 24 << 20;
    limit(&fs, owner, hard(Some(most), Some(1000))).await;
    let mut kept = 0;
    for n in 0.. {
        let result = write(&fs, &alice(), dirs[n % dirs.len()], &format!("f{n}"), 1 << 20).await;
        if is_quota(&result) {
            break;
        }
        result.unwrap();
        kept += 1;
        assert!(kept <= 24, "more than the limit");
    }
    assert_eq!(kept, 24, "less than the limit");
    let (used, _) = fs.quota().usage(&[owner]).await.unwrap()[0];
    assert_eq!(used.bytes, most);
    // Other users are not affected, nor are empty files.
    write(&fs, &ROOT, dirs[0], "root's", 1 << 20).await.unwrap();
    fs.create(&alice(), dirs[1], b"empty", NewNode::File, 0o644, true).await.unwrap();
    fs.unlink(&ROOT, dirs[0], b"f0").await.unwrap();
    // Space freed in one shard becomes available to another in the next round.
    let soon = Instant::now() + PROPAGATION_TIMEOUT;
    while let Err(error) = write(&fs, &alice(), dirs[3], "again", 1 << 20).await {
        assert!(Instant::now() < soon, "{error}");
        fs.unlink(&ROOT, dirs[3], b"again").await.unwrap();
    }
    assert!(is_quota(&write(&fs, &alice(), dirs[4], "too much", 1 << 20).await));
    // A raised limit takes effect promptly.
    limit(&fs, owner, hard(Some(2 * most), Some(1000))).await;
    while let Err(error) = write(&fs, &alice(), dirs[4], "now", 1 << 20).await {
        assert!(Instant::now() < soon, "{error}");
        fs.unlink(&ROOT, dirs[4], b"now").await.unwrap();
    }
    fs.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unlink_frees_quota_even_if_the_last_close_is_late() {
    let testbed = Testbed::start(Plan::THREE).await;
    let fs = testbed.mount("client").await;
    let dir = directory(&fs, fs.root(), "d").await;
    let other = directory(&fs, fs.root(), "other").await;
    limit(&fs, Owner::User(1000), hard(Some(4 << 20), None)).await;
    write(&fs, &alice(), dir, "large", 4 << 20).await.unwrap();
    let large = fs.lookup(&ROOT, dir, b"large").await.unwrap().ino;
    // An application that has exited had the file open. Its close is in flight, and arrives after a write was refused.
    fs.open(&ROOT, large, true, false).await.unwrap();
    fs.unlink(&ROOT, dir, b"large").await.unwrap();
    let closed = async {
        let refused = Instant::now() + PROPAGATION_TIMEOUT;
        while fs.quota().usage_in_shard(dir.shard(), &[Owner::User(1000)]).await.unwrap()[0].wanted.bytes <= 4 << 20 {
            assert!(Instant::now() < refused, "there was room for more");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        fs.release(large).await
    };
    let alice = alice();
    let (written, closed) = tokio::join!(write(&fs, &alice, dir, "small", 6), closed);
    closed.unwrap();
    written.unwrap();
    // The same in another shard, which gets the freed budget in the next round.
    write(&fs, &alice, dir, "large", (4 << 20) - 6).await.unwrap();
    assert!(is_quota(&write(&fs, &alice, other, "other", 6).await), "there was room");
    fs.unlink(&ROOT, dir, b"large").await.unwrap();
    write(&fs, &alice, other, "another", 6).await.unwrap();
    fs.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_smaller_than_an_operation_log_is_exact() {
    let testbed = Testbed::start(Plan::THREE).await;
    let fs = testbed.mount_delegating("client").await;
    let dir = directory(&fs, fs.root(), "d").await;
    limit(&fs, Owner::User(1000), hard(None, Some(9))).await;
    for n in 0..12 {
        // Interleave with creates by a user without a limit, which go through the operation log.
        let (hers, his) = (format!("hers{n}"), format!("his{n}"));
        let made = fs.create(&alice(), dir, hers.as_bytes(), NewNode::File, 0o644, true).await;
        assert!(if n < 9 { made.is_ok() } else { is_quota(&made) }, "{n}: {made:?}");
        fs.create(&ROOT, dir, his.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    let (here, _) = fs.readdir(&ROOT, dir, 0, 100, false).await.unwrap();
    let other = testbed.mount("other").await;
    assert_eq!(other.readdir(&ROOT, dir, 0, 100, false).await.unwrap().0, here);
    assert_eq!(here.len(), 2 + 9 + 12);
    other.unmount().await.unwrap();
    fs.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn delegation_overshoots_a_quota_by_at_most_its_log() {
    let testbed = Testbed::start(Plan::THREE).await;
    let fs = testbed.mount_delegating("client").await;
    let dir = directory(&fs, fs.root(), "d").await;
    let owner = Owner::User(1000);
    let most = 600;
    // The client gets the delegation before the quota exists.
    fs.create(&ROOT, dir, b"first", NewNode::File, 0o644, true).await.unwrap();
    limit(&fs, owner, hard(None, Some(most))).await;
    let mut made = 0_u64;
    let refused = loop {
        let name = format!("f{made}");
        let result = fs.create(&alice(), dir, name.as_bytes(), NewNode::File, 0o644, true).await;
        if result.is_err() {
            break result;
        }
        made += 1;
        assert!(made < most + 8192, "no write is refused");
    };
    assert!(is_quota(&refused), "{refused:?}");
    assert!(made >= most, "{made}");
    fs.sync_names().await.unwrap();
    assert_eq!(fs.quota().usage(&[owner]).await.unwrap()[0].0.inodes, made);
    // Further creates keep failing, on this client and on another.
    let other = testbed.mount_delegating("other").await;
    for n in 0..20 {
        let name = format!("more{n}");
        let fs = if n % 2 == 0 { &fs } else { &other };
        let result = fs.create(&alice(), dir, name.as_bytes(), NewNode::File, 0o644, true).await;
        assert!(is_quota(&result), "{result:?}");
    }
    // Another user can still create files there.
    fs.create(&ROOT, dir, b"root's", NewNode::File, 0o644, true).await.unwrap();
    limit(&fs, owner, hard(None, Some(made + 10))).await;
    let soon = Instant::now() + PROPAGATION_TIMEOUT;
    while let Err(error) = fs.create(&alice(), dir, b"again", NewNode::File, 0o644, true).await {
        assert!(Instant::now() < soon, "{error}");
    }
    other.unmount().await.unwrap();
    fs.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_quota_covers_its_tree_and_renames_into_it() {
    let testbed = Testbed::start(Plan::THREE).await;
    let fs = testbed.mount("client").await;
    let team = directory(&fs, fs.root(), "team").await;
    let outside = directory(&fs, fs.root(), "outside").await;
    let mut at = team;
    for depth in 0..4 {
        for n in 0..5 {
            write(&fs, &alice(), at, &format!("f{n}"), 1000).await.unwrap();
        }
        at = directory(&fs, at, &format!("sub{depth}")).await;
    }
    let told = fs.quota().set_directory(team, hard(Some(100_000), None)).await.unwrap();
    assert_eq!(told, 1 + 4 + 20);
    let owner = Owner::Directory(team);
    until("limited", &fs, owner, |_, limited| limited).await;
    assert_eq!(fs.quota().usage(&[owner]).await.unwrap()[0].0, Space::new(20_000, 25));
    assert!(is_quota(&write(&fs, &alice(), at, "large", 80_001).await));
    write(&fs, &alice(), at, "just", 50_000).await.unwrap();
    // The file whose write was refused still exists, without the refused data.
    assert_eq!(fs.lookup(&ROOT, at, b"large").await.unwrap().size, 0);
    write(&fs, &alice(), outside, "big", 50_000).await.unwrap();
    let moved = fs.rename(&ROOT, (outside, b"big"), (team, b"big"), RenameHow::Replace).await;
    assert!(matches!(moved, Err(ClientError::Posix(Errno::Quota | Errno::CrossDevice))), "{moved:?}");
    let moved = fs.rename(&ROOT, (fs.root(), b"outside"), (team, b"outside"), RenameHow::Replace).await;
    assert!(matches!(moved, Err(ClientError::Posix(Errno::CrossDevice))), "{moved:?}");
    assert_eq!(fs.quota().unset_directory(team).await.unwrap(), 27);
    until("not limited", &fs, owner, |used, limited| !limited && used == Space::default()).await;
    write(&fs, &alice(), at, "large2", 200_000).await.unwrap();
    wait_no_quotas(&fs).await;
    fs.unmount().await.unwrap();
}

/// A job's scratch has such a quota. It must be enforced even if an ancestor directory has one too.
#[tokio::test(flavor = "multi_thread")]
async fn a_quota_below_another_limits_its_own_tree() {
    let testbed = Testbed::start(Plan::THREE).await;
    let fs = testbed.mount("client").await;
    let jobs = directory(&fs, fs.root(), "job").await;
    fs.quota().set_directory(jobs, hard(Some(1 << 20), None)).await.unwrap();
    let work = directory(&fs, directory(&fs, jobs, "7").await, "work").await;
    fs.quota().set_directory(work, hard(Some(100_000), None)).await.unwrap();
    let owner = Owner::Directory(work);
    until("limited", &fs, owner, |_, limited| limited).await;
    write(&fs, &alice(), work, "small", 50_000).await.unwrap();
    assert!(is_quota(&write(&fs, &alice(), work, "large", 80_000).await));
    until("counted", &fs, owner, |used, _| used.bytes >= 50_000).await;
    fs.quota().unset_directory(work).await.unwrap();
    let above = |used: Space, _| used.bytes >= 50_000;
    until("counted above", &fs, Owner::Directory(jobs), above).await;
    fs.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_directory_removes_its_quota() {
    let testbed = Testbed::start(Plan::THREE).await;
    let fs = testbed.mount("client").await;
    let dir = directory(&fs, fs.root(), "job").await;
    fs.quota().set_directory(dir, hard(Some(1 << 20), None)).await.unwrap();
    until("limited", &fs, Owner::Directory(dir), |_, limited| limited).await;
    fs.rmdir(&ROOT, fs.root(), b"job").await.unwrap();
    wait_no_quotas(&fs).await;
    fs.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_survive_failover_of_shard_0() {
    let mut testbed = Testbed::start(Plan::SIX).await;
    let fs = testbed.mount("client").await;
    let dir = directory(&fs, fs.root(), "d").await;
    let owner = Owner::User(1000);
    limit(&fs, owner, hard(None, Some(100))).await;
    for n in 0..50 {
        fs.create(&alice(), dir, format!("f{n}").as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    let status = fs.status().await.unwrap();
    let leads = |host: forebay_types::HostId| {
        let mut all = status.replicas.iter().filter(|(of, _)| *of == host).flat_map(|(_, replicas)| replicas);
        all.any(|replica| replica.shard == ShardId(0) && replica.leads)
    };
    let leader = status.map.hosts.iter().position(|host| leads(host.id)).expect("shard 0 is led");
    testbed.kill(leader);
    for n in 50..100 {
        fs.create(&alice(), dir, format!("f{n}").as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    let result = fs.create(&alice(), dir, b"more", NewNode::File, 0o644, true).await;
    assert!(is_quota(&result), "{result:?}");
    fs.unmount().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_soft_limit_holds_when_its_grace_is_over() {
    let testbed = Testbed::start(Plan::THREE).await;
    let fs = testbed.mount("client").await;
    let dir = directory(&fs, fs.root(), "d").await;
    let owner = Owner::User(1000);
    let soft = Limits { bytes: None, inodes: Some(5) };
    limit(&fs, owner, Quota { hard: Limits::default(), soft, grace_secs: 2 }).await;
    for n in 0..10 {
        fs.create(&alice(), dir, format!("f{n}").as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    let over = Instant::now() + PROPAGATION_TIMEOUT;
    let mut n = 10;
    while !is_quota(&fs.create(&alice(), dir, format!("f{n}").as_bytes(), NewNode::File, 0o644, true).await) {
        n += 1;
        assert!(Instant::now() < over, "the grace never ends");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(fs.quota().list().await.unwrap()[0].over.inodes.is_some());
    for n in 0..=n - 5 {
        fs.unlink(&ROOT, dir, format!("f{n}").as_bytes()).await.ok();
    }
    let again = Instant::now() + PROPAGATION_TIMEOUT;
    while fs.create(&alice(), dir, b"again", NewNode::File, 0o644, true).await.is_err() {
        assert!(Instant::now() < again, "it stays refused");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    fs.unmount().await.unwrap();
}
