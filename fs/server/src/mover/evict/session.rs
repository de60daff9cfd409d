//! A filesystem session that lasts only as long as one task.
//!
//! An evicted object's key names the session that wrote it, and only that session creates the first references to it.
//! Once the session has ended, an unreferenced object therefore stays unreferenced, which the collector relies on.

use forebay_client::Filesystem;
use forebay_types::SessionId;
use forebay_wire::tier::TierError;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::mover::error;
use crate::mover::task::Work;

/// The client name that session lists show.
const CLIENT: &str = "tiering";

/// A session that is opened on first use, and ended when this is closed or dropped.
#[derive(Default)]
pub(super) struct OwnSession(Mutex<Option<Filesystem>>);

impl OwnSession {
    pub async fn get(&self, work: &Work) -> Result<Filesystem, TierError> {
        let mut session = self.0.lock().await;
        if let Some(fs) = &*session {
            return Ok(fs.clone());
        }
        let shared = work.filesystem().await?;
        let mounted = Filesystem::mount(shared.cluster(), shared.name(), CLIENT).await;
        Ok(session.insert(mounted.map_err(|error| error::filesystem("", error))?).clone())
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
