//! Looks for every chunk after a restart, because a drive may have returned as an old copy of itself.
//!
//! Clients may hold receipts for chunks that such a drive has lost, and commit them after that search. So the drive
//! is searched again, at growing intervals, for as long as a client can keep unsent work.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use forebay_types::DriveId;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};

use super::{LEADERLESS, RETRY_INTERVAL, Scrubber};

/// Writes that were in flight have ended by then. Until the search after it, a drive that lacked chunks is unchecked.
const FIRST_PAUSE: Duration = Duration::from_secs(8);
/// No search follows a pause that is longer than a dormant session lasts.
const LAST_PAUSE: Duration = Duration::from_secs(2 * 3600);

impl Scrubber {
    pub(super) async fn check_presence(mut self) {
        // The end of each drive's last search, and the pause after it.
        let mut repeats: BTreeMap<DriveId, (Instant, Duration)> = BTreeMap::new();
        loop {
            // Nothing announces that a drive has been opened, or that all shards have a leader again.
            tokio::time::sleep(RETRY_INTERVAL).await;
            // A drive that has noticed a loss is scrubbed at once, and that scrub's report should count the chunks.
            if self.since.elapsed() < LEADERLESS && self.member.scrubs.status().current.is_some() {
                continue;
            }
            let mut due = self.member.drives.unchecked();
            due.retain(|drive| !repeats.contains_key(drive));
            due.extend(repeats.iter().filter(|(_, (ended, pause))| ended.elapsed() >= *pause).map(|(drive, _)| *drive));
            for drive in due {
                // An old map lacks the slots that the drive has got since.
                let request = ClusterRequest::GetMap { newer_than: self.member.map.epoch() };
                if !matches!(self.member.call_group(request).await, Ok(ClusterReply::Map(None))) {
                    break;
                }
                self.silent.clear();
                self.drive(drive).await;
                if std::mem::take(&mut self.report).absent > 0 {
                    repeats.insert(drive, (Instant::now(), FIRST_PAUSE));
                } else if self.silent.is_empty() {
                    self.member.drives.mark_checked(drive);
                    let next = |(_, pause): (Instant, Duration)| (pause < LAST_PAUSE).then_some(4 * pause);
                    let pause = repeats.remove(&drive).map_or(Some(FIRST_PAUSE), next);
                    repeats.extend(pause.map(|pause| (drive, (Instant::now(), pause))));
                }
            }
        }
    }
}
