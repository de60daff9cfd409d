//! Drives are drained or stopped while a node's commits wait.

use std::time::Duration;

use forebay_client::Filesystem;
use forebay_testbed::directories::leader;
use forebay_testbed::files::{content, write_files};
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{ByteRange, Cred, DriveId, Errno, Geometry, ShardId};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::meta::NewNode;
use tokio::runtime::Runtime;
use tokio::task::block_in_place;

/// Enough for stripes of single files and shared ones, in most placement groups.
const FILES: u32 = 16;

const FIVE: Plan = Plan { hosts: 5, shards: 1, geometry: Geometry { data: 3, parity: 2 }, ..Plan::THREE };

/// A node that is paused between these calls, because nothing runs its runtime.
pub struct PausedNode {
    runtime: Runtime,
    pub fs: Filesystem,
}

impl PausedNode {
    pub fn mount(world: &Testbed) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let fs = block_in_place(|| runtime.block_on(world.mount_delegating("writer")));
        Self { runtime, fs }
    }

    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        block_in_place(|| self.runtime.block_on(work))
    }

    /// Writes files, and leaves their commits in the operation log.
    fn write(&self) {
        let fs = &self.fs;
        self.run(async {
            for number in 0..FILES {
                let name = format!("f{number}");
                let made = fs.create(&Cred::ROOT, fs.root(), name.as_bytes(), NewNode::File, 0o644, true).await;
                let ino = made.unwrap().attr.ino;
                fs.open(&Cred::ROOT, ino, true, true).await.unwrap();
                fs.write(ino, 0, content(number)).await.unwrap();
                fs.close(ino).await.unwrap();
                fs.release(ino).await.unwrap();
            }
            while fs.dirty_bytes() > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert!(fs.operations_not_sent() > 0);
        });
    }

    /// Ends it as a power cut does.
    pub fn crash(self) {
        self.runtime.shutdown_background();
    }

    pub fn sync(self) {
        self.run(self.fs.sync_names()).unwrap();
        block_in_place(|| self.runtime.block_on(self.fs.unmount())).unwrap();
        self.runtime.shutdown_background();
    }
}

#[test]
fn closed_files_survive_if_all_their_slots_move_before_the_log_is_sent() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { hosts: 6, ..Plan::THREE }).await;
        let node = PausedNode::mount(&world);
        node.write();
        for drive in (1..=3).map(DriveId) {
            world.cluster("admin").administer(AdminRequest::DrainDrive { drive, drain: true }).await.unwrap();
        }
        for n in 0..3 {
            until("the drive is empty", 30 * TIMEOUT, async || world.chunks(n).await.is_empty()).await;
        }
        node.sync();
        world.check_files(FILES).await;
        world.wait_redundant(TIMEOUT).await;
    });
}

async fn tolerated_failures(world: &Testbed) -> usize {
    let status = forebay_admin::status::collect_hosts(&world.cluster("asker")).await;
    status.redundancy.map_or(0, |it| it.tolerated_failures)
}

/// Lets one host miss the chunks that `write` sends, and waits until health sees no fault. Also returns two other hosts.
async fn degrade<T>(world: &mut Testbed, write: impl AsyncFnOnce() -> T) -> (T, [usize; 2]) {
    let (first, _) = leader(&world.mount("asker").await, ShardId(0)).await;
    world.kill((first + 1) % 5);
    let written = write().await;
    world.restart((first + 1) % 5).await;
    until("two hosts may fail", 5 * TIMEOUT, async || {
        // Health follows the heartbeats.
        tokio::time::sleep(Duration::from_secs(5)).await;
        tolerated_failures(world).await == 2
    })
    .await;
    (written, [(first + 2) % 5, (first + 3) % 5])
}

async fn degrade_and_stop_two<T>(world: &mut Testbed, write: impl AsyncFnOnce() -> T) -> T {
    let (written, others) = degrade(world, write).await;
    others.into_iter().for_each(|n| world.kill(n));
    written
}

#[test]
fn a_degraded_stripe_in_the_log_is_completed_if_two_more_hosts_have_stopped() {
    crate::simulate(async || {
        let mut world = Testbed::start(FIVE).await;
        let node = PausedNode::mount(&world);
        degrade_and_stop_two(&mut world, async || node.write()).await;
        node.sync();
        world.check_files(FILES).await;
    });
}

#[test]
fn an_unreadable_stripe_does_not_replace_readable_data() {
    crate::simulate(async || {
        let mut world = Testbed::start(FIVE).await;
        let fs = world.mount("one").await;
        write_files(&fs, 1).await;
        let attr = fs.lookup(&Cred::ROOT, fs.root(), b"f0").await.unwrap();
        let (_, extents) = fs.mover().extents_of(attr.ino, ByteRange::new(0, attr.size)).await.unwrap();
        let class = fs.mover().lifetime_class(attr.ino).await.unwrap();
        let write = async || fs.mover().write_stripes(attr.ino, class, 0, content(0)).await.unwrap();
        let written = degrade_and_stop_two(&mut world, write).await;
        assert_eq!(fs.mover().exchange(attr.ino, extents, written, None).await.unwrap_err().errno(), Errno::Again);
        world.check_files(1).await;
    });
}

#[test]
fn health_knows_of_a_degraded_stripe_as_soon_as_it_is_committed() {
    crate::simulate(async || {
        let mut world = Testbed::start(FIVE).await;
        let node = PausedNode::mount(&world);
        degrade(&mut world, async || node.write()).await;
        block_in_place(|| node.runtime.block_on(node.fs.sync_names())).unwrap();
        assert_eq!(tolerated_failures(&world).await, 0);
        node.sync();
        until("two hosts may fail", TIMEOUT, async || tolerated_failures(&world).await == 2).await;
    });
}
