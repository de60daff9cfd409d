//! A filesystem session that lasts only as long as one task.
//!
//! An evicted object's key names the session that wrote it, and only that session creates the first references to it.
//! Once the session has ended, an unreferenced object therefore stays unreferenced, which the collector relies on.

use forebay_client::Filesystem;
use forebay_types::SessionId;
use forebay_wire::tier::TierError;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::error;
use crate::task::Work;

/// The client name that session lists show.
pub(super) const CLIENT: &str = "tiering";

/// A session that is opened on first use, and ended when this is closed or dropped.
#[derive(Default)]
pub(crate) struct OwnSession(Mutex<Option<Filesystem>>);

impl OwnSession {
    pub async fn get(&self, work: &Work) -> Result<Filesystem, TierError> {
        let mut session = self.0.lock().await;
        if let Some(fs) = &*session {
            return Ok(fs.clone());
        }
        // The shared session cannot give the name: a filesystem that is being deleted admits only this one.
        let (cluster, explain) = (work.stores.cluster(), |error| error::filesystem("", error));
        let map = cluster.current_map().await.map_err(explain)?;
        let entry = map.filesystems.iter().find(|fs| fs.id == work.fs);
        let entry =
            entry.ok_or_else(|| TierError::Invalid { reason: format!("there is no filesystem {}", work.fs) })?;
        let mounted = Filesystem::mount(cluster, &entry.name, CLIENT).await.map_err(explain)?;
        if mounted.id() != work.fs {
            mounted.abandon().await;
            return Err(TierError::Invalid { reason: format!("filesystem {} has been deleted", work.fs) });
        }
        Ok(session.insert(mounted).clone())
    }

    /// Drops a session that the cluster has ended, so that the next use opens a new one.
    pub async fn forget(&self, ended: SessionId) {
        let forgotten = self.0.lock().await.take_if(|fs| fs.session() == ended);
        abandon_later(forgotten);
    }

    pub async fn close(&self) {
        let mut session = self.0.lock().await;
        if let Some(fs) = &*session {
            fs.abandon().await;
        }
        *session = None;
    }
}

impl Drop for OwnSession {
    fn drop(&mut self) {
        abandon_later(self.0.get_mut().take());
    }
}

fn abandon_later(session: Option<Filesystem>) {
    if let (Some(fs), Ok(runtime)) = (session, Handle::try_current()) {
        runtime.spawn(async move { fs.abandon().await });
    }
}
