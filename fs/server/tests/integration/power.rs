//! All hosts lose power at once. Everything acknowledged as durable must be there after they restart.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_testbed::{Disk, Plan, TIMEOUT, Testbed};
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::{NewNode, RenameHow};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
/// The writers' retry timeout. Longer than electing all leaders after a restart takes on a busy machine.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const WRITERS: usize = 3;
/// File sizes: inline, inline with several blocks, and one or more stripes.
const SIZES: [usize; 5] = [100, 5_000, 20_000, 300_000, 1_500_000];

/// A progress report from a writer.
enum WriterReport {
    /// The file with this path and number is durable.
    Written(String, usize),
    /// It is about to be renamed to this path.
    Moving(String),
    /// The rename has succeeded.
    Moved(String),
}

/// A file that must exist under one of these names.
#[derive(Debug)]
struct Durable {
    names: Vec<String>,
    number: usize,
}

fn content(number: usize) -> Bytes {
    let len = SIZES[number % SIZES.len()];
    let byte = |at: usize| ((at + number) as u32).wrapping_mul(2_654_435_761).to_be_bytes()[0];
    (0..len).map(byte).collect::<Vec<u8>>().into()
}

/// Writes and renames files until an operation fails.
async fn write(fs: Filesystem, me: String, said: UnboundedSender<WriterReport>) -> Result<(), ClientError> {
    let dir = fs.mkdir(&ROOT, fs.root(), me.as_bytes(), 0o755).await?.ino;
    for number in 0.. {
        let name = format!("f{number}");
        let ino = fs.create(&ROOT, dir, name.as_bytes(), NewNode::File, 0o644, true).await?.attr.ino;
        fs.open(&ROOT, ino, true, true).await?;
        fs.write(ino, 0, content(number)).await?;
        fs.fsync(ino).await?;
        // The receiver may be gone after the power failure.
        let _ = said.send(WriterReport::Written(format!("{me}/{name}"), number));
        fs.release(ino).await?;
        if number % 3 == 0 {
            let new = format!("m{number}");
            let _ = said.send(WriterReport::Moving(format!("{me}/{new}")));
            let (from, to) = ((dir, name.as_bytes()), (dir, new.as_bytes()));
            fs.rename(&ROOT, from, to, RenameHow::Replace).await?;
            let _ = said.send(WriterReport::Moved(format!("{me}/{new}")));
        }
    }
    Ok(())
}

/// Applies a writer's report to its list of durable files.
fn note(durable: &mut Vec<Durable>, said: WriterReport) {
    match said {
        WriterReport::Written(name, number) => durable.push(Durable { names: vec![name], number }),
        WriterReport::Moving(name) => durable.last_mut().expect("it was written").names.push(name),
        WriterReport::Moved(name) => durable.last_mut().expect("it was written").names = vec![name],
    }
}

async fn find(fs: &Filesystem, file: &Durable) -> InodeId {
    let mut errors = Vec::new();
    for name in &file.names {
        match fs.resolve(&ROOT, name).await {
            Ok(attr) => return attr.ino,
            Err(error) => errors.push(error.to_string()),
        }
    }
    panic!("{file:?} was durable and is not there: {errors:?}");
}

async fn check(fs: &Filesystem, durable: &[Durable]) {
    for file in durable {
        let ino = find(fs, file).await;
        fs.open(&ROOT, ino, true, false).await.unwrap();
        let read = fs.read_all(ino, 4 << 20).await.unwrap_or_else(|error| panic!("{file:?}: {error}"));
        assert!(read == content(file.number), "{file:?} was durable and is something else");
        fs.release(ino).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn synced_data_survives_power_loss_on_all_hosts() {
    let disk = Disk::mount();
    let plan = Plan { drive_bytes: 96 << 20, ..Plan::THREE };
    let mut world = Testbed::start_on(plan, &disk).await;
    let mut durable: Vec<Durable> = Vec::new();
    for round in 0..4_u64 {
        let fs = world.mount_within("writer", RETRY_TIMEOUT).await;
        let mut writers = tokio::task::JoinSet::new();
        let mut lines: Vec<UnboundedReceiver<WriterReport>> = Vec::new();
        for n in 0..WRITERS {
            let (said, line) = unbounded_channel();
            lines.push(line);
            writers.spawn(write(fs.clone(), format!("r{round}w{n}"), said));
        }
        let mut told: Vec<Vec<Durable>> = (0..WRITERS).map(|_| Vec::new()).collect();
        // When the first writer gets this far, the others are in the middle of arbitrary operations.
        while told[0].len() < 4 + round as usize * 2 {
            let next = tokio::time::timeout(TIMEOUT, lines[0].recv()).await.expect("the writer gets further");
            let Some(said) = next else { panic!("the writer has given up: {:?}", writers.join_next().await) };
            note(&mut told[0], said);
        }
        disk.lose_power(round * 7919 + 1);
        let ended = tokio::time::timeout(TIMEOUT * 2, async {
            while let Some(ended) = writers.join_next().await {
                assert!(ended.unwrap().is_err(), "a write was acknowledged as durable with the power off");
            }
        });
        ended.await.expect("writers give up");
        for (line, told) in lines.iter_mut().zip(&mut told) {
            while let Some(said) = line.recv().await {
                note(told, said);
            }
        }
        durable.extend(told.into_iter().flatten());
        (0..plan.hosts).for_each(|n| world.kill(n));
        disk.return_power();
        for n in 0..plan.hosts {
            world.restart(n).await;
        }
        fs.abandon().await;
        let reader = world.mount("reader").await;
        check(&reader, &durable).await;
        reader.unmount().await.unwrap();
    }
}

/// A host must not acknowledge a chunk before its drive has flushed it. That window is too short for the power failure
/// test to hit, so this test blocks the flushes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_waits_for_drive_flushes() {
    let disk = Disk::mount();
    let world = Testbed::start_on(Plan { drive_bytes: 96 << 20, ..Plan::THREE }, &disk).await;
    let fs = world.mount("writer").await;
    let ino = fs.create(&ROOT, fs.root(), b"f", NewNode::File, 0o644, true).await.unwrap().attr.ino;
    fs.open(&ROOT, ino, true, true).await.unwrap();
    // Get any setup that a first write needs out of the way.
    fs.write(ino, 0, content(3)).await.unwrap();
    fs.fsync(ino).await.unwrap();
    disk.hold_syncs("drive");
    fs.write(ino, 0, content(8)).await.unwrap();
    let syncing = fs.clone();
    let sync = tokio::spawn(async move { syncing.fsync(ino).await });
    let until = Instant::now() + TIMEOUT;
    while disk.syncs_held() < Plan::THREE.hosts {
        assert!(Instant::now() < until, "{} drives flush", disk.syncs_held());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // Metadata operations still proceed. Once these finish, any earlier metadata request has finished too.
    for n in 0..20 {
        fs.mkdir(&ROOT, fs.root(), format!("d{n}").as_bytes(), 0o755).await.unwrap();
    }
    assert!(!sync.is_finished(), "synced, with no drive flushed");
    disk.release_syncs();
    sync.await.unwrap().unwrap();
    fs.release(ino).await.unwrap();
    fs.unmount().await.unwrap();
}
