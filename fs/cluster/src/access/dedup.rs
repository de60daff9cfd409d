//! The deduplication setting of each filesystem. A client learns it whenever it opens or renews a session.

use forebay_env::Batch;
use forebay_types::{FsId, SessionId};
use forebay_wire::cluster::ClusterReply;
use forebay_wire::meta::dedup::DedupMode;

use super::Access;
use crate::cluster::Cluster;
use crate::records::Table;
use crate::sessions::SESSION_TIMEOUT_MS;

/// The filesystems that deduplicate, by id.
pub(crate) const DEDUP_MODES: Table<(FsId, DedupMode)> = Table::new("deduplication setting", b"c/dedup/");

impl Access {
    pub(super) fn dedup(&self, fs: FsId) -> DedupMode {
        self.dedup.get(&fs).copied().unwrap_or_default()
    }

    pub(super) fn set_dedup(&mut self, fs: FsId, mode: DedupMode, stores: &mut Batch) {
        if mode == self.dedup(fs) {
            return;
        }
        if mode == DedupMode::Off {
            self.dedup.remove(&fs);
            DEDUP_MODES.delete(stores, &fs.0.to_be_bytes());
        } else {
            self.dedup.insert(fs, mode);
            DEDUP_MODES.put(stores, &fs.0.to_be_bytes(), &(fs, mode));
        }
    }
}

impl Cluster {
    /// The reply that grants a session, if its filesystem deduplicates.
    pub(crate) fn dedup_session(&self, session: SessionId) -> Option<ClusterReply> {
        let fs = self.map.filesystem(self.sessions.filesystem_of(session)?)?.id;
        let (mode, is_encrypted) = (*self.access.dedup.get(&fs)?, self.access.is_encrypted(fs));
        Some(ClusterReply::DedupSession { session, timeout_ms: SESSION_TIMEOUT_MS, is_encrypted, mode })
    }
}
