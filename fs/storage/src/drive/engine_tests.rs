//! Tests what the engine replies, and when, using a device whose flushes the test can hold back.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use forebay_erasure::crc;
use forebay_types::{DriveId, Epoch, Geometry, LifetimeClass, PgId, ShardId, StripeId, Uuid};

use super::*;
use crate::drive::device::{self, Waker};
use crate::drive::writes::FLUSH_INTERVAL;
use crate::drive::{Drive, InlineBatch, IoEngine, NewDrive, OpenDrive, ReadRings, create};

/// Timeout for things that should happen immediately.
const SOON: Duration = Duration::from_secs(30);

/// Holds back flushes while it is shut.
#[derive(Default)]
struct Gate {
    shut: bool,
    fails_writes: bool,
    waiting: Vec<u64>,
    ended: Vec<Completion>,
    /// Simulated elapsed time, advanced only by the test.
    passed: Duration,
}

type SharedGate = Arc<Mutex<Gate>>;

struct Gated {
    inner: Box<dyn Device>,
    gate: SharedGate,
    began: Instant,
}

impl Gated {
    fn take_ended(&self, ended: &mut Vec<Completion>) {
        ended.append(&mut self.gate.lock().unwrap().ended);
    }
}

impl Device for Gated {
    fn begin(&mut self, id: u64, io: Io) {
        let mut gate = self.gate.lock().unwrap();
        if matches!(io, Io::Flush) && gate.shut {
            return gate.waiting.push(id);
        }
        if matches!(io, Io::Write { .. }) && gate.fails_writes {
            return gate.ended.push(Completion { id, result: Err(io::Error::from_raw_os_error(libc::EIO)) });
        }
        drop(gate);
        self.inner.begin(id, io);
    }

    fn wait(&mut self, most: Duration, ended: &mut Vec<Completion>) -> io::Result<()> {
        self.take_ended(ended);
        if ended.is_empty() {
            self.inner.wait(most, ended)?;
            self.take_ended(ended);
        }
        Ok(())
    }

    fn waker(&self) -> Waker {
        self.inner.waker()
    }

    fn now(&self) -> Instant {
        self.began + self.gate.lock().unwrap().passed
    }
}

/// An open drive and the gate that controls its flushes.
struct Bench {
    drive: Drive,
    gate: SharedGate,
    _dir: tempfile::TempDir,
}

impl Bench {
    fn new() -> Self {
        Self::with_segments(1 << 20)
    }

    fn with_segments(bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("drive");
        let (cluster, drive) = (Uuid([0xcc; 16]), Uuid([0xdd; 16]));
        let new = NewDrive { size_bytes: 13 * bytes, segment_bytes: Some(bytes), drive, cluster, drive_id: DriveId(4) };
        create(&path, &new).unwrap();
        let which = OpenDrive { path, cluster: Some(cluster), engine: IoEngine::Threads };
        let gate = SharedGate::default();
        let shared = gate.clone();
        let start = move |file| {
            let inner = device::start(file, IoEngine::Threads)?;
            Ok(Box::new(Gated { inner, gate: shared, began: Instant::now() }) as Box<dyn Device>)
        };
        let (drive, _) = Drive::open_by(&which, None, start).unwrap();
        Self { drive, gate, _dir: dir }
    }

    fn shut(&self) {
        self.gate.lock().unwrap().shut = true;
    }

    /// Waits until a flush is held back and the engine has processed all earlier requests.
    async fn flush_waits(&self) {
        let until = Instant::now() + SOON;
        while self.gate.lock().unwrap().waiting.is_empty() {
            assert!(Instant::now() < until, "nothing is flushed");
            self.drive.stats().await.unwrap();
        }
        self.drive.stats().await.unwrap();
        // Let any task that has already received a reply run first.
        tokio::task::yield_now().await;
    }

    /// Completes the held flushes with `outcome`, and lets later ones through.
    async fn open(&self, outcome: fn() -> io::Result<Option<AlignedBuffer>>) {
        {
            let mut gate = self.gate.lock().unwrap();
            gate.shut = false;
            let ended: Vec<Completion> =
                gate.waiting.drain(..).map(|id| Completion { id, result: outcome() }).collect();
            gate.ended.extend(ended);
        }
        // Wakes the engine.
        self.drive.stats().await.unwrap();
    }
}

fn chunk(n: u64) -> ChunkPut {
    let key: ChunkKey = (StripeId::new(PgId(1), ShardId(0), LifetimeClass::Job, n), 0);
    let payload = Bytes::from(vec![n as u8; BLOCK]);
    let crcs = crc::block_crcs(&payload);
    ChunkPut { key, geometry: Geometry { data: 4, parity: 2 }, epoch: Epoch(1), payload, crcs, uses_reserve: false }
}

/// Four chunks of the largest size.
fn batch(n: u64) -> Vec<ChunkPut> {
    let large = |n: u64| {
        let payload = Bytes::from((0..64).map(|block| [(n + 3 * block) as u8; BLOCK]).collect::<Vec<_>>().concat());
        ChunkPut { crcs: crc::block_crcs(&payload), payload, ..chunk(n) }
    };
    (4 * n..4 * n + 4).map(large).collect()
}

#[tokio::test]
async fn changes_are_acknowledged_only_after_the_flush() {
    let bench = Bench::new();
    bench.drive.put(chunk(1)).await.unwrap();
    bench.shut();
    let drive = bench.drive.clone();
    let put = tokio::spawn(async move { drive.put(chunk(2)).await });
    bench.flush_waits().await;
    assert!(!put.is_finished(), "a put is answered before its flush");
    bench.open(|| Ok(None)).await;
    assert_eq!(put.await.unwrap(), Ok(()));
    bench.shut();
    let drive = bench.drive.clone();
    let delete = tokio::spawn(async move { drive.delete(vec![chunk(1).key]).await });
    bench.flush_waits().await;
    assert!(!delete.is_finished(), "a deletion is answered before its flush");
    bench.open(|| Ok(None)).await;
    assert_eq!(delete.await.unwrap(), Ok(()));
}

#[tokio::test]
async fn failed_flush_fails_waiting_and_later_puts() {
    let bench = Bench::new();
    bench.shut();
    let drive = bench.drive.clone();
    let put = tokio::spawn(async move { drive.put(chunk(1)).await });
    bench.flush_waits().await;
    bench.open(|| Err(io::Error::from_raw_os_error(libc::EIO))).await;
    let told = put.await.unwrap().unwrap_err().to_string();
    assert!(told.contains("cannot flush"), "{told}");
    assert!(bench.drive.put(chunk(2)).await.is_err(), "a drive that has lost a flush takes another chunk");
}

#[tokio::test]
async fn a_hung_device_fails_its_requests_from_the_deadline_until_it_answers() {
    let bench = Bench::new();
    bench.drive.put(chunk(1)).await.unwrap();
    bench.shut();
    let drive = bench.drive.clone();
    let put = tokio::spawn(async move { drive.put(chunk(2)).await });
    bench.flush_waits().await;
    bench.gate.lock().unwrap().passed = IO_DEADLINE;
    bench.drive.stats().await.unwrap();
    assert!(!put.is_finished(), "it had time left");
    bench.gate.lock().unwrap().passed = IO_DEADLINE + Duration::from_millis(1);
    // Wakes the engine.
    bench.drive.stats().await.unwrap();
    let told = tokio::time::timeout(SOON, put)
        .await
        .expect("a waiting caller gets the error")
        .unwrap()
        .unwrap_err()
        .to_string();
    assert!(told.contains("did not answer within 30 seconds"), "{told}");
    let later = tokio::time::timeout(SOON, bench.drive.put(chunk(3))).await.expect("a later caller gets the error");
    assert!(matches!(later, Err(DriveError::Stalled { .. })), "{later:?}");
    assert!(matches!(bench.drive.get(chunk(1).key, 0..1).await, Err(DriveError::Stalled { .. })));
    assert!(matches!(bench.drive.list(None, 10, true).await, Err(DriveError::Stalled { .. })));
    assert!(bench.drive.stats().await.unwrap().failure.contains("did not answer"));

    // Linux aborts the command after 30 s, resets the controller after another 30 s, and repeats the command.
    bench.gate.lock().unwrap().passed = 3 * IO_DEADLINE;
    bench.open(|| Ok(None)).await;
    let until = Instant::now() + SOON;
    while !bench.drive.stats().await.unwrap().failure.is_empty() {
        assert!(Instant::now() < until, "the drive stays failed");
    }
    bench.drive.put(chunk(4)).await.unwrap();
    assert_eq!(bench.drive.list(None, 10, true).await.unwrap().0, [1, 2, 4].map(|n| chunk(n).key));
    assert_eq!(bench.drive.get(chunk(1).key, 0..1).await.unwrap().payload, chunk(1).payload);
}

#[tokio::test]
async fn a_hung_device_does_not_keep_its_drive_from_closing() {
    let bench = Bench::new();
    bench.shut();
    let drive = bench.drive.clone();
    let put = tokio::spawn(async move { drive.put(chunk(1)).await });
    bench.flush_waits().await;
    bench.gate.lock().unwrap().passed = 2 * IO_DEADLINE;
    assert!(matches!(bench.drive.shutdown().await, Err(DriveError::Closed { .. })));
    assert!(matches!(put.await.unwrap(), Err(DriveError::Stalled { .. })));
}

#[tokio::test]
async fn a_pause_of_the_process_does_not_fail_the_device() {
    let bench = Bench::new();
    bench.drive.put(chunk(1)).await.unwrap();
    bench.shut();
    let drive = bench.drive.clone();
    let put = tokio::spawn(async move { drive.put(chunk(2)).await });
    bench.flush_waits().await;
    bench.gate.lock().unwrap().passed = 100 * IO_DEADLINE;
    bench.drive.stats().await.unwrap();
    bench.open(|| Ok(None)).await;
    put.await.unwrap().unwrap();
}

#[tokio::test]
#[expect(clippy::async_yields_async, reason = "a batch is written first, and acknowledged later")]
async fn a_stream_takes_a_write_per_batch_and_a_flush_per_four_and_delays_no_other_put() {
    let bench = Bench::with_segments(8 << 20);
    let operations = async || {
        let figures = bench.drive.stats().await.unwrap();
        (figures.times.writes - figures.core.flushes, figures.core.flushes)
    };
    // Returns when the batch is written. The clock stands still, so no flush is due to its age.
    let write = async |n: u64| {
        let (drive, before) = (bench.drive.clone(), operations().await.0);
        let put = tokio::spawn(async move { drive.put_all(batch(n)).await });
        while operations().await.0 == before {}
        put
    };
    let stored = vec![Ok(()); 4];
    bench.drive.put(chunk(1)).await.unwrap();
    let before = operations().await;
    for put in [write(1).await, write(2).await, write(3).await, write(4).await] {
        assert_eq!(put.await.unwrap(), stored);
    }
    // With six drives, that is 1,536 writes and 384 flushes per GiB.
    assert_eq!(operations().await, (before.0 + 4, before.1 + 1));

    let put = write(5).await;
    bench.drive.put(chunk(2)).await.unwrap();
    assert_eq!(put.await.unwrap(), stored);
    let put = write(6).await;
    assert!(!put.is_finished());
    bench.gate.lock().unwrap().passed += FLUSH_INTERVAL;
    assert_eq!(put.await.unwrap(), stored);
    bench.gate.lock().unwrap().passed += FLUSH_INTERVAL;
    assert_eq!(bench.drive.put_all(batch(7)).await, stored, "an idle drive flushes at once");
}

#[tokio::test]
async fn a_failed_write_fails_every_chunk_in_it() {
    let bench = Bench::with_segments(2 << 20);
    bench.gate.lock().unwrap().fails_writes = true;
    let results = bench.drive.put_all(batch(1)).await;
    assert!(results.iter().all(|result| matches!(result, Err(DriveError::Failed { .. }))), "{results:?}");
    assert_eq!(bench.drive.stats().await.unwrap().core.chunks, 0);
}

#[tokio::test]
async fn ranges_of_several_drives_are_read_inline_into_one_buffer_and_neighbours_in_one_operation() {
    let Ok(rings) = ReadRings::start() else { forebay_skip::skip!("io-uring", "the kernel refuses a ring") };
    // Both drives have their chunks in the same places, and with the same sequence numbers.
    let drives = [1, 2].map(|n| (Bench::with_segments(2 << 20), batch(n)));
    for (bench, chunks) in &drives {
        assert_eq!(bench.drive.put_all(chunks.clone()).await, vec![Ok(()); 4]);
    }
    let reads = async |drive: usize| drives[drive].0.drive.stats().await.unwrap().times.reads;
    let scattered = [vec![(2, 5..7), (0, 0..1), (3, 62..63)], vec![(3, 63..64)]];
    let whole = [Vec::from_iter((0..4).map(|n| (n, 0..64))), vec![(1, 0..2)]];
    // The second time, the checksums of the scattered ranges are cached.
    for (wanted, operations) in [(whole, [1, 1]), (scattered.clone(), [5, 2]), (scattered, [3, 1])] {
        let (mut crcs, mut payload) = (Vec::new(), Vec::new());
        for ((_, chunks), ranges) in drives.iter().zip(&wanted) {
            for (n, Range { start, end }) in ranges.clone() {
                let chunk: &ChunkPut = &chunks[n];
                crcs.push(chunk.crcs[start..end].to_vec());
                payload.extend_from_slice(&chunk.payload[start * BLOCK..end * BLOCK]);
            }
        }
        let locate = || {
            drives.iter().zip(&wanted).try_fold(InlineBatch::default(), |inline, ((bench, chunks), ranges)| {
                let ranges = ranges.iter().map(|(n, it)| Some((chunks[*n].key, it.start as u32..it.end as u32)));
                inline.with(&bench.drive, ranges)
            })
        };
        let until = Instant::now() + SOON;
        // An inline read declines if the device is late or the drive's thread is busy.
        let (before, read) = loop {
            assert!(Instant::now() < until, "{wanted:?} is never read inline");
            let before = [reads(0).await, reads(1).await];
            if let Some(inline) = locate()
                && let Some(read) = inline.read(&rings).await
            {
                break (before, read);
            }
        };
        assert!(read == (crcs, Bytes::from(payload)), "{wanted:?}");
        assert_eq!([reads(0).await - before[0], reads(1).await - before[1]], operations, "{wanted:?}");
    }
    let (bench, chunks) = &drives[0];
    let with_a_missing_chunk = [chunks[0].key, chunk(1).key].map(|key| Some((key, 0..1)));
    assert!(InlineBatch::default().with(&bench.drive, with_a_missing_chunk.into_iter()).is_none());
}
