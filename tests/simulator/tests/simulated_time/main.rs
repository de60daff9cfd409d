//! Tests of a [`Testbed`] on the simulated operating system. Timers cost no real time here, and counts of requests do not
//! depend on the machine's load.

mod ageing;
mod copies;
mod existing;
mod existing_data;
mod grants;
mod growth;
mod hosts;
mod killed_clients;
mod late_commits;
mod levels;
mod lock_leases;
mod moves;
mod old_drives;
mod outages;
mod packing;
mod placement;
mod purge;
mod refused_writes;
mod requests;
mod rewrites;
mod space;
mod store;
mod trees;
mod warm;

use std::process::Command;

use forebay_net::call_cluster;
use forebay_simulated_os::{self as os, Machine};
use forebay_testbed::{SIMULATED_ADDRESS, TIMEOUT, Testbed};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};

const INSIDE: &str = "FOREBAY_SIMULATED_TEST";
/// The exit code of a test that has run to its end.
const PASSED: i32 = 42;
const CPU_LIMIT_S: u32 = 400;

/// Runs the calling test again in a process of its own, because a simulation cannot be left.
fn simulate(test: impl AsyncFnOnce() + Send + 'static) {
    if std::env::var_os(INSIDE).is_none() {
        let (dir, thread) = (tempfile::tempdir().unwrap(), std::thread::current());
        let mut again = Command::new(std::env::current_exe().unwrap());
        again.args(["--exact", thread.name().unwrap(), "--nocapture", "--test-threads=1"]);
        let status = again.env(INSIDE, "1").env("TMPDIR", dir.path()).status().unwrap();
        return assert_eq!(status.code(), Some(PASSED), "{status}");
    }
    os::confine(std::process::id() as usize, CPU_LIMIT_S);
    forebay_direct::keep_freed_memory();
    let _ = forebay_direct::BufferPool::global();
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("at {:.4} s, {panic}", os::now().as_secs_f64());
        os::exit(1)
    }));
    forebay_server::SIMULATED_STORE.get_or_init(|| store::open);
    SIMULATED_ADDRESS.get_or_init(|| Machine(0).ip());
    os::start(1, 1);
    Machine(0).spawn(move || {
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap().block_on(test());
        os::exit(PASSED)
    });
    loop {
        std::thread::park();
    }
}

/// The sum of a counter over all hosts.
async fn counted(world: &Testbed, name: &str) -> u64 {
    let (cluster, mut sum) = (world.cluster("asker"), 0);
    for address in world.addresses() {
        match call_cluster(&cluster.peer(address), &ClusterRequest::HostStats, TIMEOUT).await {
            Ok(ClusterReply::HostStats(stats)) => sum += stats.get(name),
            other => panic!("{other:?}"),
        }
    }
    sum
}
