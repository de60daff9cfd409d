//! A node changes, links, renames and removes files that an earlier mount has made.

use std::time::Duration;

use forebay_client::{ClientError, Filesystem};
use forebay_testbed::directories::{directory_of, make, names, names_by, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, Errno, InodeId, Limits, Owner, Quota, ShardId, Timestamp};
use forebay_wire::level::Level;
use forebay_wire::meta::{QuotaChange, RenameHow, SetAttr, SetTime, XattrWhen};

use crate::killed_clients::Client;
use crate::late_commits::PausedNode;
use crate::requests::{RPCS, costs};

const ROOT: &Cred = &Cred::ROOT;
const TWO_SHARDS: Plan = Plan { shards: 2, ..Plan::THREE };
const FILES: u64 = 600;

/// A directory with files on one shard, and an empty directory on each shard.
#[derive(Clone)]
struct Earlier {
    source: InodeId,
    files: Vec<InodeId>,
    near: InodeId,
    far: InodeId,
}

impl Earlier {
    async fn make(world: &Testbed, count: u64) -> Self {
        let fs = world.mount_delegating("earlier").await;
        let (source, far, mut files) =
            (directory_of(&fs, ShardId(0)).await, directory_of(&fs, ShardId(1)).await, vec![]);
        for n in 0..count {
            files.push(make(&fs, source, &n.to_string(), pattern(10, n as u32)).await);
            fs.setxattr(ROOT, files[n as usize], b"user.old", b"kept", XattrWhen::Always).await.unwrap();
        }
        let near = fs.mkdir(ROOT, source, b"near", 0o777).await.unwrap().ino;
        assert_eq!(near.shard(), source.shard());
        fs.unmount().await.unwrap();
        Self { source, files, near, far }
    }
}

async fn chmod(fs: &Filesystem, ino: InodeId, mode: u16) {
    fs.set(ROOT, ino, SetAttr { mode: Some(mode), ..SetAttr::default() }).await.unwrap();
}

async fn links(fs: &Filesystem, ino: InodeId) -> u32 {
    fs.getattr(ino).await.unwrap().nlink
}

/// A new mount lists `dir`, calls `call` for each file and syncs, with at most 0.05 requests for each call.
async fn is_local(world: &Testbed, dir: InodeId, call: impl AsyncFn(&Filesystem, usize, &[u8])) {
    let fs = world.mount_delegating("node").await;
    names_by(&fs, dir, 1024).await;
    costs(world, (RPCS, 0.05, FILES), async {
        for n in 0..FILES as usize {
            call(&fs, n, n.to_string().as_bytes()).await;
        }
        fs.sync_all().await.unwrap();
    })
    .await;
    fs.unmount().await.unwrap();
}

#[test]
fn attributes_change_and_files_move_without_requests() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let Earlier { source, files, near, .. } = Earlier::make(&world, FILES).await;
        let time = Timestamp { secs: 7, nanos: 0 };
        for set in [
            SetAttr { mode: Some(0o600), ..SetAttr::default() },
            SetAttr { uid: Some(5), gid: Some(6), ..SetAttr::default() },
            SetAttr { mtime: Some(SetTime::At(time)), ..SetAttr::default() },
        ] {
            is_local(&world, source, async |fs, n, _| _ = fs.set(ROOT, files[n], set.clone()).await.unwrap()).await;
        }
        is_local(&world, source, async |fs, n, name| {
            fs.setxattr(ROOT, files[n], b"user.new", name, XattrWhen::Absent).await.unwrap();
            assert_eq!(fs.getxattr(ROOT, files[n], b"user.old").await.unwrap(), "kept");
        })
        .await;
        is_local(&world, source, async |fs, _, name| {
            fs.lookup(ROOT, source, name).await.unwrap();
            fs.rename(ROOT, (source, name), (near, name), RenameHow::NoReplace).await.unwrap();
        })
        .await;
        let other = world.mount("other").await;
        for name in ["0", "300", "599"] {
            let attr = other.lookup(ROOT, near, name.as_bytes()).await.unwrap();
            assert_eq!((attr.mode, attr.uid, attr.gid, attr.mtime), (0o600, 5, 6, time));
            assert_eq!(other.getxattr(ROOT, attr.ino, b"user.new").await.unwrap(), name);
        }
        world.assert_sound().await;
    });
}

#[test]
fn links_are_made_and_removed_without_requests() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let Earlier { source, files, near, far } = Earlier::make(&world, FILES).await;
        for (dir, count) in [(near, 2), (far, 3)] {
            let link = async |fs: &Filesystem, n: usize, name: &[u8]| {
                assert_eq!(fs.link(ROOT, files[n], dir, name).await.unwrap().nlink, count);
            };
            is_local(&world, source, link).await;
        }
        is_local(&world, source, async |fs, _, _| {
            fs.link(ROOT, files[0], far, b"again").await.unwrap();
            fs.unlink(ROOT, far, b"again").await.unwrap();
        })
        .await;
        world.assert_sound().await;
        for (dir, count) in [(far, 3), (near, 2), (source, 1)] {
            is_local(&world, dir, async |fs, _, name| {
                assert_eq!(fs.lookup(ROOT, dir, name).await.unwrap().nlink, count);
                fs.unlink(ROOT, dir, name).await.unwrap();
            })
            .await;
        }
        world.assert_sound().await;
    });
}

/// Links each file into both directories, removes one of these links, and changes its mode.
async fn work(fs: &Filesystem, Earlier { files, near, far, .. }: &Earlier) {
    for (n, &ino) in files.iter().enumerate() {
        let name = n.to_string();
        for dir in [near, far] {
            fs.link(ROOT, ino, *dir, name.as_bytes()).await.unwrap();
        }
        fs.unlink(ROOT, *near, name.as_bytes()).await.unwrap();
        chmod(fs, ino, 0o600).await;
    }
}

async fn assert_work_is_stored(world: &Testbed, Earlier { files, near, far, .. }: &Earlier) {
    let other = world.mount("other").await;
    for &ino in files {
        let attr = other.getattr(ino).await.unwrap();
        assert_eq!((attr.nlink, attr.mode), (2, 0o600));
    }
    assert_eq!((names(&other, *near).await.len(), names(&other, *far).await.len()), (0, files.len()));
    world.assert_sound().await;
}

#[test]
fn other_nodes_see_each_change_at_once() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let earlier @ Earlier { source, far, .. } = Earlier::make(&world, 4).await;
        let (fs, other, files) = (world.mount_delegating("node").await, world.mount("other").await, &earlier.files);
        work(&fs, &earlier).await;
        assert!(fs.operations_not_sent() > 0);
        assert_work_is_stored(&world, &earlier).await;
        // The other node removes the only name that the shard knows, and never looks at the file.
        fs.unlink(ROOT, far, b"1").await.unwrap();
        fs.sync_all().await.unwrap();
        fs.link(ROOT, files[1], far, b"last").await.unwrap();
        assert!(fs.operations_not_sent() > 0);
        other.unlink(ROOT, source, b"1").await.unwrap();
        assert!(read(&other, far, "last").await == pattern(10, 1));
        assert_eq!((links(&fs, files[1]).await, links(&other, files[1]).await), (1, 1));
        // The node itself removes a name in a directory that is not delegated to it.
        fs.link(ROOT, files[2], far, b"third").await.unwrap();
        fs.unlink(ROOT, source, b"2").await.unwrap();
        assert_eq!(links(&fs, files[2]).await, 2);
        // Permissions are those of the moment.
        let user = Cred { uid: 5, gid: 5, groups: Vec::new() };
        for (mode, is_allowed) in [(0o666, true), (0o644, false)] {
            chmod(&fs, files[3], mode).await;
            let set = fs.setxattr(&user, files[3], b"user.new", b"", XattrWhen::Always).await;
            assert_eq!(set.is_ok(), is_allowed, "{set:?}");
        }
        fs.sync_all().await.unwrap();
        world.assert_sound().await;
    });
}

#[test]
fn quotas_hold_for_acquired_files() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let Earlier { files, far, .. } = Earlier::make(&world, 8).await;
        let (fs, owner) = (world.mount_delegating("node").await, Owner::Group(6));
        let quota = Quota { hard: Limits { bytes: None, inodes: Some(2) }, ..Quota::default() };
        fs.quota().update(QuotaChange::Set { owner, quota }).await.unwrap();
        fs.quota().set_directory(far, Quota::default()).await.unwrap();
        until("the shards enforce it", TIMEOUT, async || fs.quota().usage(&[owner]).await.unwrap()[0].1).await;
        let mut given = 0;
        for &ino in &files {
            for mode in [0o600, 0o640] {
                chmod(&fs, ino, mode).await;
            }
            assert!(fs.is_delegated_file(ino));
            let set = SetAttr { gid: Some(6), ..SetAttr::default() };
            given += u32::from(fs.set(ROOT, ino, set).await.is_ok());
        }
        assert_eq!(given, 2);
        for &ino in &files {
            assert!(matches!(fs.link(ROOT, ino, far, b"x").await, Err(ClientError::Posix(Errno::CrossDevice))));
        }
    });
}

#[test]
fn two_nodes_that_alternate_send_one_request_for_each_call() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let ino = Earlier::make(&world, 1).await.files[0];
        let nodes = [world.mount_delegating("one").await, world.mount_delegating("two").await];
        costs(&world, (RPCS, 1.1, 200), async {
            for n in 0..200 {
                chmod(&nodes[n % 2], ino, n as u16).await;
            }
        })
        .await;
    });
}

#[test]
fn links_are_replayed_after_an_outage() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let Earlier { source, files, far, .. } = Earlier::make(&world, 4).await;
        let (node, other) = (PausedNode::mount(&world), world.mount("other").await);
        let fs = &node.fs;
        node.run(async {
            for name in [b"a", b"b"] {
                fs.link(ROOT, files[0], far, name).await.unwrap();
            }
            for (n, name) in [(1, "taken"), (2, "removed")] {
                fs.link(ROOT, files[n], far, name.as_bytes()).await.unwrap();
            }
            chmod(fs, files[3], 0o600).await;
            assert!(fs.operations_not_sent() >= 4);
        });
        make(&other, far, "taken", pattern(1, 9)).await;
        other.unlink(ROOT, source, b"2").await.unwrap();
        assert!(matches!(node.run(fs.sync_names()), Err(ClientError::DelegationLost { ops: 2 })));
        let found = names(&other, far).await;
        assert!(found.len() == 4 && found.iter().any(|name| name.starts_with("taken.")), "{found:?}");
        node.run(async {
            assert_eq!((links(fs, files[0]).await, links(fs, files[1]).await), (3, 2));
            assert!(matches!(fs.getattr(files[2]).await, Err(ClientError::Posix(Errno::NoEntry | Errno::Stale))));
        });
        assert_eq!(other.getattr(files[3]).await.unwrap().mode, 0o600);
        node.sync();
        world.assert_sound().await;
    });
}

#[test]
fn a_killed_client_loses_no_link() {
    crate::simulate(async || {
        let world = Testbed::start(TWO_SHARDS).await;
        let Earlier { files, far, .. } = Earlier::make(&world, 9).await;
        // The kill comes before, while and after the log is sent.
        for (round, delay_us) in (1..).zip([0, 250_000, 250_500, 251_000, 252_000, 254_000, 300_000]) {
            let all = files.clone();
            let client = Client::start(&world, async move |fs, _| {
                for ino in &all[1..] {
                    fs.link(ROOT, *ino, far, format!("{round} {ino}").as_bytes()).await.unwrap();
                }
                for mode in [0, round as u16] {
                    chmod(fs, all[0], mode).await;
                }
                assert!(fs.operations_not_sent() > 0);
            });
            let losses = client.kill_after(1, Duration::from_micros(delay_us)).await.recover(&world).await;
            assert!(losses.is_empty(), "{losses:?}");
            let other = world.mount("other").await;
            assert_eq!(links(&other, files[8]).await, 1 + round);
            assert_eq!(u32::from(other.getattr(files[0]).await.unwrap().mode), round);
            other.unmount().await.unwrap();
        }
        world.assert_sound().await;
    });
}

#[test]
fn below_level_five_the_shards_make_these_changes() {
    crate::simulate(async || {
        let world = Testbed::form_at(TWO_SHARDS, Level::SERVING).await;
        world.create_filesystem().await;
        let (earlier, fs) = (Earlier::make(&world, 4).await, world.mount_delegating("node").await);
        work(&fs, &earlier).await;
        assert_eq!(fs.operations_not_sent(), 0);
        assert_work_is_stored(&world, &earlier).await;
    });
}
