//! What `df` shows can be reserved and written, and the watermarks go by it.

use std::time::Duration;

use forebay_admin::status::collect_hosts;
use forebay_client::Allocation;
use forebay_testbed::directories::make;
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_tier::evict::policy::{Policy, Watermarks};
use forebay_types::{ByteRange, Cred};
use forebay_wire::cluster::AdminRequest;
use tokio::time::sleep;

use crate::growth::{change, wait_for, wait_racks_may_fail};
use crate::late_commits::PausedNode;
use crate::warm::{set_policy, warm_after};

const MIB: u64 = 1 << 20;

/// Three racks, of which the first has five hosts and the others two.
async fn uneven_racks() -> Testbed {
    let bed = Testbed::start(Plan { hosts: 9, drive_bytes: 32 << 20, shards: 2, ..Plan::SIX }).await;
    for (n, rack) in "aabbccaaa".chars().enumerate() {
        change(&bed, AdminRequest::SetRack { hosts: vec![format!("h{n}")], rack: Some(rack.into()) }).await;
    }
    wait_racks_may_fail(&bed, 120).await;
    bed.wait_redundant(3 * TIMEOUT).await;
    bed
}

#[test]
fn the_free_space_of_uneven_racks_can_be_reserved_and_written() {
    crate::simulate(async || {
        let bed = uneven_racks().await;
        let fs = bed.mount("writer").await;
        let ino = fs.create_open(&Cred::ROOT, fs.root(), b"f", 0o644.into(), true).await.unwrap().attr.ino;
        make(&fs, fs.root(), "small", pattern(64 << 10, 1)).await;
        let size = fs.statfs().await.unwrap().free_bytes - MIB;
        assert!(size > 64 * MIB, "{size}");
        fs.fallocate(ino, ByteRange::new(0, size), Allocation { zero: false, keep_size: false }, false).await.unwrap();
        let shown = async || collect_hosts(fs.cluster()).await.capacity.unwrap();
        wait_for("the reservation in the status", 20, async || shown().await.reserved_bytes >= size - MIB).await;
        for at in (0..size).step_by(MIB as usize) {
            fs.write(ino, at, pattern(MIB.min(size - at) as usize, at as u32)).await.unwrap();
        }
        fs.fsync(ino).await.unwrap();
        assert_eq!(bed.status().await.rebuild.lacking, []);
    });
}

#[test]
fn the_watermarks_evict_before_uneven_racks_are_full() {
    crate::simulate(async || {
        let bed = uneven_racks().await;
        let (tier, fs) = (Some(bed.attach_cold().await.0), bed.mount("writer").await);
        let watermarks = Some(Watermarks { high_percent: 80, low_percent: 60 });
        set_policy(&fs, &Policy { tier, watermarks, warm_after_s: None, ..warm_after(0) }).await;
        let first = make(&fs, fs.root(), "first", pattern(4 << 20, 0)).await;
        // The drives together are then less than half full.
        for n in 1..18 {
            make(&fs, fs.root(), &n.to_string(), pattern(4 << 20, n)).await;
            fs.sync_all().await.unwrap();
            // Ages count in seconds.
            sleep(Duration::from_secs(1)).await;
        }
        fs.unmount().await.unwrap();
        let fs = bed.mount("reader").await;
        wait_for("an eviction", 120, async || fs.getattr(first).await.unwrap().cold_bytes > 0).await;
    });
}

#[test]
fn a_crashed_node_holds_its_grant_until_it_mounts_again() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan::THREE).await;
        let fs = bed.mount("watcher").await;
        let shown = async || collect_hosts(fs.cluster()).await.capacity.unwrap();
        let node = PausedNode::mount(&bed);
        node.run(async {
            node.fs.reopen_ended_sessions("writer").await.unwrap();
            node.fs.fsync(make(&node.fs, node.fs.root(), "f", pattern(1 << 20, 1)).await).await.unwrap();
        });
        node.crash();
        wait_for("a silent grant", 60, async || shown().await.silent_granted_bytes >= 32 * MIB).await;
        let held = fs.statfs().await.unwrap().free_bytes;
        assert_eq!(shown().await.free_bytes, held);
        let again = bed.mount("writer").await;
        again.reopen_ended_sessions("writer").await.unwrap();
        wait_for("the return of the grant", 3, async || fs.statfs().await.unwrap().free_bytes >= held + 32 * MIB).await;
        assert_eq!(shown().await.granted_bytes, 0);
    });
}
