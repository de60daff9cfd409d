//! A host's report about itself, and its watch on the metadata disk.

use std::time::Duration;

use forebay_wire::report::{DrivePath, HostReport, MetadataDisk};

use crate::host::Inner;

/// Interval between checks of the metadata disk. The kernel does not report freed space.
const INTERVAL: Duration = Duration::from_secs(1);
/// The free space with which a store is opened again, unless that is over a tenth of its disk.
const RESTART_FREE_BYTES: u64 = 256 << 20;

impl Inner {
    fn metadata_disk(&self) -> MetadataDisk {
        let path = self.config.dir.join("meta");
        let (total_bytes, free_bytes) = forebay_direct::disk_space(&path).unwrap_or_default();
        let failure = self.member().and_then(|member| member.metadata.failure());
        let failure = failure.or_else(|| self.kv.is_out_of_space().then(|| "its disk was full".to_owned()));
        MetadataDisk { path: path.display().to_string(), total_bytes, free_bytes, failure }
    }

    pub(crate) fn report(&self) -> HostReport {
        let known = self.known_drives.borrow().clone();
        HostReport {
            metadata_disk: self.metadata_disk(),
            drives: known
                .iter()
                .map(|drive| DrivePath { uuid: drive.uuid, path: drive.path.display().to_string() })
                .collect(),
            findings: self.member().map(|member| member.scrubs.findings()).unwrap_or_default(),
            rdma_problem: self.rdma.problem(),
            key_problem: self.member().and_then(|member| member.keyring.problem()),
        }
    }

    /// Returns once the store has run out of space, and its disk has space again.
    pub(crate) async fn disk_freed(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if self.kv.is_out_of_space() {
                let MetadataDisk { total_bytes, free_bytes, .. } = self.metadata_disk();
                if free_bytes >= RESTART_FREE_BYTES.min(total_bytes / 10) {
                    return;
                }
            }
        }
    }
}
