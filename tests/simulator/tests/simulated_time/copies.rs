//! Copies that share stripes between files on different shards.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_testbed::directories::{directory_of, make};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed, until};
use forebay_types::{ByteRange, Cred, Errno, InodeId, ShardId};

const ROOT: Cred = Cred::ROOT;
const ALL: ByteRange = ByteRange { offset: 0, len: 1 << 40 };
/// Much longer than the grace period before garbage is erased.
const ERASED: Duration = Duration::from_secs(90);

async fn content(fs: &Filesystem, ino: InodeId) -> Bytes {
    fs.read(ino, 0, 8 << 20).await.unwrap()
}

#[test]
fn copy_shares_stripes_outlives_its_source_and_leaks_nothing() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let fs = world.mount_delegating("one").await;
        let (here, there) = (directory_of(&fs, ShardId(1)).await, directory_of(&fs, ShardId(2)).await);
        let bytes = pattern(3 << 20, 1);
        let source = make(&fs, here, "source", bytes.clone()).await;
        let chunks = world.chunks(0).await;
        let copy = make(&fs, there, "copy", "was here before".into()).await;
        assert_eq!(fs.copy_range(source, ALL, (copy, 0), false).await.unwrap(), 3 << 20);
        assert_eq!(world.chunks(0).await, chunks);
        // Once this file's stripes are erased, the source's would have been too if they were garbage.
        make(&fs, here, "witness", pattern(2 << 20, 2)).await;
        for name in ["source", "witness"] {
            fs.unlink(&ROOT, here, name.as_bytes()).await.unwrap();
        }
        until("unreferenced stripes are erased", ERASED, async || world.chunks(0).await.len() <= chunks.len()).await;
        assert!(content(&world.mount("other").await, copy).await == bytes);
        world.assert_sound().await;
        fs.unlink(&ROOT, there, b"copy").await.unwrap();
        until("all is erased", ERASED, async || world.chunks(0).await.is_empty()).await;
    });
}

#[test]
fn copy_sees_remote_dirty_data_and_rejects_small_ranges() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let (writer, copier) = (world.mount_delegating("writer").await, world.mount_delegating("copier").await);
        let (here, there) = (directory_of(&writer, ShardId(1)).await, directory_of(&copier, ShardId(2)).await);
        let source = writer.create_open(&ROOT, here, b"source", 0o644.into(), true).await.unwrap().attr.ino;
        assert_eq!(copier.lookup(&ROOT, here, b"source").await.unwrap().ino, source);
        writer.write(source, 1 << 20, pattern(1 << 20, 3)).await.unwrap();
        let copy = make(&copier, there, "copy", pattern(100_000, 4)).await;
        assert_eq!(copier.copy_range(source, ALL, (copy, 0), false).await.unwrap(), 2 << 20);
        writer.write(source, 1 << 20, "later".into()).await.unwrap();
        writer.fsync(source).await.unwrap();
        assert!(content(&writer, copy).await == [&vec![0; 1 << 20][..], &pattern(1 << 20, 3)].concat());
        let few = copier.copy_range(source, ByteRange::new(0, 4096), (copy, 0), false).await;
        assert_eq!(few.unwrap_err().errno(), Errno::CrossDevice);
        assert_eq!(copier.copy_range(source, ByteRange::new(2 << 20, 4096), (copy, 0), false).await.unwrap(), 0);
    });
}
