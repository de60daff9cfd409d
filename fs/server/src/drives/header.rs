//! Reads each drive's superblock every few seconds, so that an idle drive is noticed when it hangs or is overwritten.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_storage::drive::{IO_DEADLINE, SuperblockReader};

use super::State;
use crate::host::Member;

const INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct HeaderCheck {
    reader: Option<SuperblockReader>,
    found: Mutex<Found>,
}

#[derive(Default)]
struct Found {
    failure: Option<String>,
    /// The intervals for which the current read has run. A clock would also count a pause of this process.
    waited: Option<u32>,
}

impl HeaderCheck {
    pub(super) fn of(state: &State) -> Self {
        let State::Working(drive) = state else { return Self { reader: None, found: Mutex::default() } };
        let reader = SuperblockReader::open(drive.path(), drive.superblock());
        let failure = reader.as_ref().err().map(ToString::to_string);
        Self { reader: reader.ok(), found: Mutex::new(Found { failure, waited: None }) }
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

impl Member {
    /// Background task that checks the drives' superblocks.
    pub(crate) async fn watch_headers(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            timer.tick().await;
            self.drives.all().values().filter(|slot| slot.header.reader.is_some()).for_each(|slot| slot.header.tick());
        }
    }
}
