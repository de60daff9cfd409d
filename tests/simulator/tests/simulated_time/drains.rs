//! Drives are drained while a node's commits wait in its operation log.

use std::time::Duration;

use forebay_testbed::files::content;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, DriveId};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::meta::NewNode;
use tokio::task::block_in_place;

/// Enough for stripes of single files and shared ones, in most placement groups.
const FILES: u32 = 16;

#[test]
fn closed_files_survive_if_all_their_slots_move_before_the_log_is_sent() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { hosts: 6, ..Plan::THREE }).await;
        // The node is paused while nothing runs its runtime.
        let node = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let write = async {
            let fs = world.mount_delegating("writer").await;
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
            fs
        };
        let fs = block_in_place(|| node.block_on(write));
        for drive in (1..=3).map(DriveId) {
            world.cluster("admin").administer(AdminRequest::DrainDrive { drive, drain: true }).await.unwrap();
        }
        for n in 0..3 {
            until("the drive is empty", 30 * TIMEOUT, async || world.chunks(n).await.is_empty()).await;
        }
        block_in_place(|| node.block_on(fs.sync_names())).unwrap();
        block_in_place(|| node.block_on(fs.unmount())).unwrap();
        node.shutdown_background();
        world.check_files(FILES).await;
        world.wait_redundant(TIMEOUT).await;
    });
}
