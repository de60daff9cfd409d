//! Runs a checkout of pjdfstest, a third-party POSIX test suite. Every check that passes on the local disk must also
//! pass on Forebay mounts.
//!
//! [`suite`] runs the test scripts concurrently, each in its own directory, and [`tap`] parses their output. [`turns`]
//! wraps the program that makes the system calls, to alternate the calls between two mounts.

pub mod suite;
pub mod tap;
pub mod turns;

use std::path::Path;

use anyhow::Result;

use self::suite::Suite;
use crate::cluster::MOUNT;
use crate::{ClusterSettings, Mounted, paths};

/// Runs the scripts whose names contain `only` on the disk and on the mounts, and prints the results. Returns whether
/// the mounts pass every check that the disk passes.
pub fn run(checkout: &Path, only: &str) -> Result<bool> {
    let at = Mounted::start(1, &ClusterSettings::default())?;
    let node = at.client(0);
    let suite = Suite::copy(checkout, &at.lab.shared(), only)?;
    let second = at.cluster.mount_again(node)?;
    let local = suite.play(node, &[paths::DISK], 0)?;
    println!("local filesystem: {}", local.count());
    let mut is_as_good = local.passed() > 0;
    // It matters which mount makes a change and which observes it, so each mount goes first once.
    let both = [MOUNT, &second];
    for (label, mounts, first) in [
        ("one mount", &both[..1], 0),
        ("two mounts in turn", &both, 0),
        ("two mounts in turn, the other first", &both, 1),
    ] {
        let here = suite.play(node, mounts, first)?;
        println!("{label}: {}", here.count());
        for line in here.lacks(&local) {
            is_as_good = false;
            println!("    {line}");
        }
    }
    Ok(is_as_good)
}
