//! Looks for every chunk after a restart, because a drive may have returned as an old copy of itself. It also reads
//! every chunk of a drive on which reads have met several corrupt ones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use forebay_types::DriveId;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};

use super::{LEADERLESS, RETRY_INTERVAL, Scrubber};

/// A drive that lacked chunks or failed to list them is searched again after this time, in which the shards report their
/// degraded stripes.
const PAUSE: Duration = Duration::from_secs(8);

impl Scrubber {
    pub(super) async fn check_presence(mut self) {
        let mut paused: BTreeMap<DriveId, Instant> = BTreeMap::new();
        loop {
            // Nothing announces that a drive has been opened, or that all shards have a leader again.
            tokio::time::sleep(RETRY_INTERVAL).await;
            // A drive that has noticed a loss is scrubbed at once, and that scrub's report should count the chunks.
            if self.since.elapsed() < LEADERLESS && self.member.scrubs.status().current.is_some() {
                continue;
            }
            paused.retain(|_, found| found.elapsed() < PAUSE);
            let mut due = self.member.drives.unchecked.drives(&self.member.map.get());
            due.retain(|drive| !paused.contains_key(drive));
            for drive in due {
                // An old map lacks the slots that the drive has got since.
                let map = self.member.map.get();
                let request = ClusterRequest::GetMap { newer_than: map.epoch };
                if !matches!(self.member.call_group(request).await, Ok(ClusterReply::Map(None))) {
                    break;
                }
                self.silent.clear();
                self.verifies = self.member.drives.unchecked.begin_verification(drive);
                let slots = self.member.drives.unchecked.searchable(&map, drive);
                self.slots(drive, slots).await;
                let report = std::mem::take(&mut self.report);
                if self.verifies && !report.left_out.is_empty() {
                    self.member.drives.unchecked.verify_again(drive);
                }
                if !self.silent.is_empty() {
                    continue;
                }
                if report.absent + report.damaged > 0 || !report.left_out.is_empty() {
                    paused.insert(drive, Instant::now());
                } else if let Ok(after) = self.member.client.current_map().await {
                    self.member.drives.unchecked.searched([&map, &after], drive);
                }
            }
        }
    }
}
