//! Tests what the engine replies, and when, using a device whose flushes the test can hold back.

use std::sync::{Arc, Mutex};

use forebay_erasure::crc;
use forebay_types::{DriveId, Epoch, Geometry, LifetimeClass, PgId, ShardId, StripeId, Uuid};

use super::*;
use crate::drive::device::{self, Waker};
use crate::drive::{Drive, IoEngine, NewDrive, OpenDrive, create};

/// Timeout for things that should happen immediately.
const SOON: Duration = Duration::from_secs(30);

/// Holds back flushes while it is shut.
#[derive(Default)]
struct Gate {
    shut: bool,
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
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("drive");
        let (cluster, drive) = (Uuid([0xcc; 16]), Uuid([0xdd; 16]));
        let new = NewDrive { size_bytes: 17 << 20, segment_bytes: Some(1 << 20), drive, cluster, drive_id: DriveId(4) };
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
async fn hung_device_fails_only_after_the_deadline() {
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
    // Wakes the engine, which may abandon the device before it replies.
    let _ = bench.drive.stats().await;
    let told = tokio::time::timeout(SOON, put)
        .await
        .expect("a waiting caller gets the error")
        .unwrap()
        .unwrap_err()
        .to_string();
    assert!(told.contains("did not answer within 30 seconds"), "{told}");
    let later = tokio::time::timeout(SOON, bench.drive.put(chunk(3))).await.expect("a later caller gets the error");
    assert!(matches!(later, Err(DriveError::Closed { .. })), "{later:?}");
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
