//! Frees the removed files that no session has open, where no close has told the leader of that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::DORMANT_TIMEOUT_MS;
use forebay_meta::Input;
use forebay_types::{FsId, InodeId, ShardId};
use tokio::time::Instant;

use super::{Metadata, ReplicaHandle, read_lock};

/// How long a new leader keeps all orphans, so that clients can register their open files. Longer than a client's
/// session renewal interval.
const REGISTRATION_GRACE: Duration = Duration::from_secs(45);
/// Interval between sweeps for orphans that nothing else removes.
const SWEEP: Duration = Duration::from_secs(600);
/// The same while orphans are kept for an absent session.
const SWEEP_WHILE_ABSENT: Duration = Duration::from_secs(10);

impl Metadata {
    /// A new leader's background work: loads the shard's sessions and, once clients have had time to register,
    /// periodically removes orphans that are not open.
    pub async fn settle_in(self: Arc<Self>, shard: ShardId) {
        let Some(served) = self.table.get(shard) else { return };
        let Some(term) = served.lead.get().ready else { return };
        let sessions = || {
            let listed = self.read_applied(shard, |state| state.sessions())?;
            listed.inspect_err(|error| tracing::error!(%shard, %error, "sessions cannot be listed")).ok()
        };
        let mut absent = BTreeSet::from_iter(sessions().unwrap_or_default());
        absent.iter().for_each(|session| self.note_session(*session));
        // A dormant session may have any of these open, and says so only when it returns.
        let (mut kept, since) = (orphans(&served), Instant::now());
        tokio::time::sleep(REGISTRATION_GRACE).await;
        while served.lead.get().ready == Some(term) {
            served.opens().complete();
            if let Some(live) = sessions() {
                absent.retain(|session| live.contains(session) && !served.opens().is_registered(*session));
            }
            if absent.is_empty() || since.elapsed() > Duration::from_millis(DORMANT_TIMEOUT_MS) {
                kept.clear();
            }
            let (waiting, due): (BTreeSet<_>, _) =
                orphans(&served).into_iter().partition(|orphan| kept.contains(orphan));
            for (fs, ino) in due {
                if !served.opens().is_open(fs, ino) {
                    self.submit(shard, Input::Reap { fs, ino }).await;
                }
            }
            tokio::time::sleep(if waiting.is_empty() { SWEEP } else { SWEEP_WHILE_ABSENT }).await;
        }
    }
}

fn orphans(served: &ReplicaHandle) -> BTreeSet<(FsId, InodeId)> {
    let (mut all, mut after) = (BTreeSet::new(), None);
    loop {
        let page = read_lock(&served.shard).orphans(after, 256);
        let page = page
            .inspect_err(|error| tracing::error!(shard = %served.id, %error, "orphans cannot be listed"))
            .unwrap_or_default();
        after = page.last().copied();
        all.extend(page);
        if after.is_none() {
            return all;
        }
    }
}
