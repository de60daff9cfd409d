//! Reads each drive's superblock every few seconds, so that an idle drive is noticed when it hangs or is overwritten.
//! It also reads a few recently written chunks, which a volume that was rolled back while in use lacks.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_storage::drive::{DriveError, IO_DEADLINE, SuperblockReader};
use forebay_types::DriveId;
use forebay_types::limits::BLOCK_BYTES;

use super::{ChunkKey, Drives, Slot, State};
use crate::host::Member;

const INTERVAL: Duration = Duration::from_secs(3);
/// The newest chunk of this many intervals is read, because a later write may follow a rollback, or be deleted.
const SAMPLES: usize = 4;

/// A chunk, and both ends of its first block. A rollback changes both, and ordinary decay only one.
pub(super) type Sample = (ChunkKey, [[u8; 8]; 2]);

/// Returns `None` for a chunk that unwritten space could be mistaken for.
pub(super) fn sample(key: ChunkKey, payload: &[u8]) -> Option<Sample> {
    ends(payload).filter(|ends| !ends.contains(&[0; 8])).map(|ends| (key, ends))
}

fn ends(payload: &[u8]) -> Option<[[u8; 8]; 2]> {
    let block = payload.get(..BLOCK_BYTES)?;
    Some([*block.first_chunk()?, *block.last_chunk()?])
}

#[derive(Default)]
struct Written {
    newest: Option<Sample>,
    samples: VecDeque<Sample>,
}

#[derive(Default)]
pub(super) struct HeaderCheck {
    reader: Option<SuperblockReader>,
    found: Mutex<Found>,
    written: Mutex<Written>,
    /// Held while the samples are read.
    sampling: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct Found {
    failure: Option<String>,
    /// The intervals for which the current read has run. A clock would also count a pause of this process.
    waited: Option<u32>,
}

impl HeaderCheck {
    pub(super) fn of(state: &State) -> Self {
        let State::Working(drive) = state else { return Self::default() };
        let reader = SuperblockReader::open(drive.path(), drive.superblock());
        let failure = reader.as_ref().err().map(ToString::to_string);
        Self { reader: reader.ok(), found: Mutex::new(Found { failure, waited: None }), ..Self::default() }
    }

    fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_written(&self, sample: Sample) {
        self.written().newest = Some(sample);
    }

    fn samples(&self) -> Vec<Sample> {
        let Written { newest, samples } = &mut *self.written();
        samples.extend(newest.take());
        samples.drain(..samples.len().saturating_sub(SAMPLES));
        samples.iter().copied().collect()
    }

    fn found(&self) -> MutexGuard<'_, Found> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.found().failure.clone()
    }

    fn tick(self: &Arc<Self>) {
        let mut found = self.found();
        if let Some(waited) = found.waited {
            found.waited = Some(waited.saturating_add(1));
            if INTERVAL * waited >= IO_DEADLINE {
                found.failure = Some(format!("a read has not ended after {} s", IO_DEADLINE.as_secs()));
            }
            return;
        }
        let check = self.clone();
        // A thread of the runtime that hangs would keep the host from stopping.
        let reading = std::thread::Builder::new().name("drive-check".into()).spawn(move || {
            let Some(reader) = &check.reader else { return };
            let failure = reader.check().err().map(|error| error.to_string());
            *check.found() = Found { failure, waited: None };
        });
        found.waited = reading.ok().map(|_| 0);
    }
}

impl Drives {
    /// Has the whole drive read if a sample is gone.
    async fn check_samples(&self, id: DriveId, slot: &Slot) {
        let State::Working(drive) = &slot.state else { return };
        for (key, written) in slot.header.samples() {
            let is_gone = match drive.fetch(key, 0..1).await {
                Ok(read) => ends(&read.payload).is_some_and(|read| read[0] != written[0] && read[1] != written[1]),
                Err(error @ DriveError::Corrupt { .. }) => self.note_damage(id, key, &error),
                Err(_) => false,
            };
            if is_gone {
                tracing::warn!(drive = %id, "the drive lacks a recent write; reading all of it");
                slot.header.written().samples.clear();
                return self.unchecked.verify_again(id);
            }
        }
    }
}

impl Member {
    /// Background task that checks the drives' superblocks.
    pub(crate) async fn watch_headers(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            timer.tick().await;
            for (&id, slot) in self.drives.all().iter().filter(|(_, slot)| slot.header.reader.is_some()) {
                slot.header.tick();
                if let Ok(sampling) = slot.header.sampling.clone().try_lock_owned() {
                    let (member, slot) = (self.clone(), slot.clone());
                    tokio::spawn(async move {
                        member.drives.check_samples(id, &slot).await;
                        drop(sampling);
                    });
                }
            }
        }
    }
}
