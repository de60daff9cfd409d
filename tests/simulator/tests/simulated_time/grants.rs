//! Every write that a client has acknowledged finds space on the drives.
//!
//! The sleeps take simulated time. They place the writes among the hosts' reports and erasures, which nothing announces.

use std::time::Duration;

use forebay_client::Filesystem;
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Cred, Errno};
use futures::future::join_all;
use tokio::time::sleep;

const MIB: usize = 1 << 20;

/// Writes a MiB after each `pause`, `most` times or until the drives are full, and must store them. Returns their number.
async fn write_mib(fs: &Filesystem, name: &str, most: usize, pause: Duration) -> usize {
    let ino = fs.create_open(&Cred::ROOT, fs.root(), name.as_bytes(), 0o644.into(), true).await.unwrap().attr.ino;
    let mut written = 0;
    while written < most {
        if let Err(error) = fs.write(ino, (written * MIB) as u64, pattern(MIB, written as u32)).await {
            assert_eq!(error.errno(), Errno::NoSpace);
            break;
        }
        written += 1;
        sleep(pause).await;
    }
    fs.fsync(ino).await.unwrap_or_else(|error| panic!("{written} MiB of {name} were acknowledged: {error}"));
    fs.release(ino).await.unwrap();
    written
}

/// Until the hosts report the erasure of a removed file, writes go through into its space. Their report lacks those writes.
#[test]
fn space_that_writes_have_taken_without_a_grant_is_not_granted() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan { drive_bytes: 64 << 20, shards: 1, ..Plan::THREE }).await;
        let fs = bed.mount_within("writer", Duration::from_secs(60)).await;
        for round in 0..4 {
            let name = format!("round {round}");
            let written = write_mib(&fs, &name, usize::MAX, Duration::from_millis(4 + round)).await;
            assert!(written > 64, "{written} MiB in {name}");
            // The erasure comes at another point between two reports in each round.
            sleep(Duration::from_millis(2000 + 130 * round)).await;
            fs.unlink(&Cred::ROOT, fs.root(), name.as_bytes()).await.unwrap();
            // The next round begins while the drives are still full.
            sleep(Duration::from_secs(5)).await;
        }
    });
}

/// Writes that went through while the drives were full wait for the erasure, and then land beside another node's.
#[test]
fn space_that_waiting_writes_will_take_is_not_granted_to_another_node() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan { drive_bytes: 64 << 20, shards: 1, ..Plan::THREE }).await;
        let timeout = Duration::from_secs(60);
        let (one, two) = (bed.mount_within("one", timeout).await, bed.mount_within("two", timeout).await);
        let mut names = vec![String::from("first")];
        write_mib(&two, &names[0], usize::MAX, Duration::ZERO).await;
        for round in 0..3 {
            // The hosts report that their drives are full.
            sleep(Duration::from_secs(2)).await;
            for name in names {
                two.unlink(&Cred::ROOT, two.root(), name.as_bytes()).await.unwrap();
            }
            // The writes retry at other points between two reports in each round.
            sleep(Duration::from_millis(20_000 + 130 * round)).await;
            names = Vec::from_iter((0..=72).map(|writer| format!("{round}.{writer}")));
            let waiting = join_all(names[1..].iter().map(|name| write_mib(&one, name, 1, Duration::ZERO)));
            let other = async {
                while two.statfs().await.unwrap().free_bytes == 0 {
                    // Nothing announces free space.
                    sleep(Duration::from_millis(20)).await;
                }
                // Waiting writes may land meanwhile, and the next report is not due yet.
                sleep(Duration::from_millis(350)).await;
                write_mib(&two, &names[0], usize::MAX, Duration::ZERO).await
            };
            let (waiting, other) = tokio::join!(waiting, other);
            let written = waiting.into_iter().sum::<usize>() + other;
            assert!(written > 64, "{written} MiB in round {round}");
        }
    });
}
