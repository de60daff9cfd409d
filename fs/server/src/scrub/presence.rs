//! Looks for every chunk after a restart, because a drive may have returned as an old copy of itself.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use forebay_types::DriveId;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};

use super::{LEADERLESS, RETRY_INTERVAL, Scrubber};

/// A drive that lacked chunks stays unchecked for this long, in which the shards report their degraded stripes.
const PAUSE_AFTER_LOSS: Duration = Duration::from_secs(8);

impl Scrubber {
    pub(super) async fn check_presence(mut self) {
        let mut losses: BTreeMap<DriveId, Instant> = BTreeMap::new();
        loop {
            // Nothing announces that a drive has been opened, or that all shards have a leader again.
            tokio::time::sleep(RETRY_INTERVAL).await;
            // A drive that has noticed a loss is scrubbed at once, and that scrub's report should count the chunks.
            if self.since.elapsed() < LEADERLESS && self.member.scrubs.status().current.is_some() {
                continue;
            }
            losses.retain(|_, found| found.elapsed() < PAUSE_AFTER_LOSS);
            let mut due = self.member.drives.unchecked.drives(&self.member.map.get());
            due.retain(|drive| !losses.contains_key(drive));
            for drive in due {
                // An old map lacks the slots that the drive has got since.
                let map = self.member.map.get();
                let request = ClusterRequest::GetMap { newer_than: map.epoch };
                if !matches!(self.member.call_group(request).await, Ok(ClusterReply::Map(None))) {
                    break;
                }
                self.silent.clear();
                let slots = self.member.drives.unchecked.searchable(&map, drive);
                self.slots(drive, slots).await;
                if std::mem::take(&mut self.report).absent > 0 {
                    losses.insert(drive, Instant::now());
                } else if self.silent.is_empty() {
                    self.member.drives.unchecked.searched(&map, drive);
                }
            }
        }
    }
}
