//! Closes what a recovery could open: the surviving records may be older than the map, and than the other shards.

use forebay_env::Batch;
use forebay_types::FsId;
use forebay_wire::access::{AuthMode, Credential, WrappedKey};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;

use super::{Exports, STATE};
use crate::Cluster;

/// [`Credential::revoked_s`] after a recovery that may have lost a revocation. The credential keeps its rules, and
/// creating it again with the same key reinstates it.
pub const SUSPENDED: Option<i64> = Some(0);
/// The counter of a host for those credentials.
pub const SUSPENDED_CREDENTIALS: &str = "suspended_credentials";
/// The counter of the cluster group's leader for the S3 keys that were suspended with them.
pub const SUSPENDED_S3_KEYS: &str = "suspended_s3_keys";
/// The id of the key of a filesystem whose record a recovery has lost. It may be encrypted, so nothing can read it.
pub const LOST_KEY: &str = "lost";
/// More organizations and groups than the lost replicas can have created.
const SKIPPED_OWNERS: u32 = 1 << 16;

impl Cluster {
    pub(crate) fn recover_access(&mut self, map: &ClusterMap, stores: &mut Batch) {
        if self.level() < Level::THREE {
            return;
        }
        let only_in = |one: &ClusterMap, other: &ClusterMap| -> Vec<FsId> {
            one.filesystems
                .iter()
                .map(|fs| fs.id)
                .filter(|id| other.filesystems.iter().all(|fs| fs.id != *id))
                .collect()
        };
        for fs in only_in(map, &self.map) {
            let keys = vec![WrappedKey { id: LOST_KEY.into(), wrapped: String::new() }];
            self.access.put_exports(Exports { read_set: vec![fs.0], keys, ..self.access.exports_of(fs) }, stores);
        }
        for fs in only_in(&self.map, map) {
            self.access.remove_filesystem(fs, stores);
        }
        let valid: Vec<Credential> =
            self.access.credentials.values().filter(|it| it.revoked_s.is_none()).cloned().collect();
        for credential in valid {
            self.access.put_credential(Credential { revoked_s: SUSPENDED, ..credential }, stores);
        }
        self.access.s3.suspend_keys(stores);
        // The trust in the network may have been withdrawn.
        if self.level() >= Level::FIVE {
            self.access.state.mode = AuthMode::CLOSED;
        }
        self.access.state.last_owner += SKIPPED_OWNERS;
        STATE.put(stores, b"", &self.access.state);
    }
}
