//! Tests a directory tier on a filesystem that lacks `RENAME_NOREPLACE`, as network filesystems do.

use bytes::Bytes;
use forebay_memory_fs::Disk;
use forebay_object::{PutMode, Tier};
use forebay_wire::cluster::TierCredentials;
use futures::stream::{self, StreamExt, TryStreamExt};

/// Concurrent writers per new directory, and the number of directories tested.
const WRITERS: usize = 8;
const ROUNDS: usize = 40;

/// One write may replace the directory that another has just created. That write must not fail with `ENOENT`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_creating_one_directory_all_succeed() {
    let disk = Disk::mount();
    let tier = Tier::open(&format!("file://{}", disk.path().display()), "", "", &TierCredentials::default()).unwrap();
    for round in 0..ROUNDS {
        let puts = (0..WRITERS).map(|n| {
            let tier = tier.clone();
            tokio::spawn(async move {
                let data = stream::iter([Ok(Bytes::from(vec![n as u8; 100]))]);
                tier.put(&format!("d{round}/e/f{n}"), data, Some(100), PutMode::Create, None).await
            })
        });
        for put in puts.collect::<Vec<_>>() {
            put.await.unwrap().unwrap_or_else(|error| panic!("round {round}: {error}"));
        }
        let listed: Vec<_> = tier.list(&format!("d{round}"), None).boxed().try_collect().await.unwrap();
        assert_eq!(listed.len(), WRITERS, "round {round}");
    }
}
