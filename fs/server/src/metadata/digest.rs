//! Computes the digest of a replica's state at one log index, on a thread of its own, while the replica goes on.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};

use forebay_env::Kv;
use forebay_meta::Export;
use forebay_wire::raft::DigestState;

/// The rows are read in steps of this size, each of which takes at least [`STEP`]: 64 MiB/s.
const STEP_BYTES: usize = 1 << 20;
const STEP: Duration = Duration::from_millis(16);

/// The id and the state of a replica's latest digest. Dropping it stops the thread.
pub(crate) struct Digest(Arc<Mutex<(u64, DigestState)>>);

fn lock(latest: &Mutex<(u64, DigestState)>) -> MutexGuard<'_, (u64, DigestState)> {
    latest.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Digest {
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new((0, DigestState::Unknown))))
    }

    pub fn state(&self, id: u64) -> DigestState {
        match *lock(&self.0) {
            (latest, state) if latest == id || state == DigestState::Replacing => state,
            _ => DigestState::Unknown,
        }
    }

    pub fn set(&self, state: DigestState) {
        lock(&self.0).1 = state;
    }

    /// Starts a digest, in place of one that is running. Returns once later writes no longer affect it.
    pub fn start(&self, id: u64, export: Export<Arc<dyn Kv>>) {
        let running = (id, DigestState::Running);
        match &mut *lock(&self.0) {
            (_, DigestState::Replacing) => return,
            latest => *latest = running,
        }
        let (latest, (has_begun, begun)) = (Arc::downgrade(&self.0), mpsc::channel::<()>());
        let compute = move || {
            let (mut has_begun, mut step_bytes, mut step_at) = (Some(has_begun), 0, Instant::now());
            let digest = export.digest(|row_bytes| {
                drop(has_begun.take());
                step_bytes += row_bytes;
                if step_bytes < STEP_BYTES {
                    return true;
                }
                std::thread::sleep(STEP.saturating_sub(step_at.elapsed()));
                (step_bytes, step_at) = (0, Instant::now());
                latest.upgrade().is_some_and(|latest| *lock(&latest) == running)
            });
            let state = match digest {
                Ok(digest) => digest.map_or(DigestState::Unknown, DigestState::Done),
                Err(error) => {
                    tracing::error!(shard = %export.shard(), %error, "the replica's rows cannot be read");
                    DigestState::Unreadable
                }
            };
            if let Some(latest) = latest.upgrade() {
                let mut latest = lock(&latest);
                if *latest == running {
                    latest.1 = state;
                }
            }
        };
        match std::thread::Builder::new().name("digest".into()).spawn(compute) {
            // Nothing is sent: the thread drops the sender.
            Ok(_) => begun.recv().unwrap_or_default(),
            Err(_) => self.set(DigestState::Unknown),
        }
    }
}
