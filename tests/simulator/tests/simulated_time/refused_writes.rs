//! A write that a limit refuses leaves no trace, also for the node's other programs while it runs.

use std::time::Duration;

use forebay_testbed::directories::make;
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Cred, Errno};
use tokio::time::sleep;

#[test]
fn no_read_or_append_sees_a_write_that_is_refused() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { shards: 1, ..Plan::THREE }).await;
        let fs = world.mount_delegating("one").await;
        fs.quota().set_capacity(Some(2 << 20)).await.unwrap();
        // The shard gets its budget in the background.
        sleep(Duration::from_secs(5)).await;
        let ino = make(&fs, fs.root(), "file", pattern(100, 1)).await;
        fs.open(&Cred::ROOT, ino, true, true).await.unwrap();
        fs.fsync(ino).await.unwrap();
        let watch = async {
            while fs.dirty_bytes() == 0 {
                // Nothing announces that the write is in flight.
                sleep(Duration::from_micros(100)).await;
            }
            assert_eq!(fs.getattr(ino).await.unwrap().size, 100);
            assert!(fs.read(ino, 0, 4096).await.unwrap() == pattern(100, 1));
            assert_eq!(fs.append(ino, pattern(10, 3)).await.unwrap(), 100);
        };
        let (written, ()) = tokio::join!(fs.write(ino, 0, pattern(8 << 20, 2)), watch);
        assert_eq!(written.unwrap_err().errno(), Errno::NoSpace);
        assert!(fs.read(ino, 0, 4096).await.unwrap() == [pattern(100, 1), pattern(10, 3)].concat());
    });
}
