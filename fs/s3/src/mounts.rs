//! The gateway's sessions: one for each filesystem that is in use.
//!
//! An open session keeps a filesystem from being deleted or restored, so an idle one is closed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_client::{ClientError, Cluster, Filesystem};
use tokio::sync::OnceCell;

/// A session is closed after this long without a request.
const IDLE: Duration = Duration::from_secs(60);
/// How long to wait for a session to tell whether it has ended.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const READ_AHEAD_BYTES: u64 = 16 << 20;

/// A filesystem, which stays mounted while a request holds this.
#[derive(Clone)]
pub struct Mount(Arc<Filesystem>);

impl std::ops::Deref for Mount {
    type Target = Filesystem;

    fn deref(&self) -> &Filesystem {
        &self.0
    }
}

struct Slot {
    mount: Arc<OnceCell<Mount>>,
    used: Instant,
}

impl Slot {
    fn is_held(&self) -> bool {
        Arc::strong_count(&self.mount) > 1 || self.mount.get().is_some_and(|mount| Arc::strong_count(&mount.0) > 1)
    }
}

pub struct Mounts {
    cluster: Cluster,
    client: String,
    slots: Mutex<HashMap<String, Slot>>,
}

impl Mounts {
    pub fn new(cluster: Cluster, client: String) -> Self {
        Self { cluster, client, slots: Mutex::default() }
    }

    fn slots(&self) -> MutexGuard<'_, HashMap<String, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn get(&self, name: &str) -> Result<Mount, ClientError> {
        let cell = {
            let mut slots = self.slots();
            let slot = slots.entry(name.into()).or_insert_with(|| Slot { mount: Arc::default(), used: Instant::now() });
            slot.used = Instant::now();
            slot.mount.clone()
        };
        cell.get_or_try_init(|| self.mount(name)).await.cloned()
    }

    async fn mount(&self, name: &str) -> Result<Mount, ClientError> {
        let fs = Filesystem::mount(&self.cluster, name, &self.client).await?;
        if let Err(error) = fs.load_key().await {
            fs.abandon().await;
            return Err(error);
        }
        fs.respect_reservations();
        fs.set_read_ahead(READ_AHEAD_BYTES);
        Ok(Mount(Arc::new(fs)))
    }

    /// Closes the sessions that are idle or that no bucket needs, and forgets those that have ended.
    pub async fn close_unused(&self, is_needed: impl Fn(&str) -> bool) {
        let is_unused =
            |name: &String, slot: &mut Slot| !slot.is_held() && (slot.used.elapsed() > IDLE || !is_needed(name));
        let mut closing: Vec<Slot> = self.slots().extract_if(is_unused).map(|(_, slot)| slot).collect();
        let open: Vec<Mount> = self.slots().values().filter_map(|slot| slot.mount.get().cloned()).collect();
        for fs in open {
            let probe = tokio::time::timeout(PROBE_TIMEOUT, fs.getattr(fs.root())).await;
            if matches!(probe, Ok(Err(ClientError::SessionEnded))) {
                tracing::warn!(filesystem = fs.name(), "the session has ended; the next request opens another");
                closing.extend(self.slots().remove(fs.name()));
            }
        }
        close(closing).await;
    }

    pub async fn unmount_all(&self) {
        let all = self.slots().drain().map(|(_, slot)| slot).collect();
        close(all).await;
    }
}

/// Nothing needs a flush: a request is answered only when its data is durable.
async fn close(slots: Vec<Slot>) {
    for slot in slots {
        if let Some(mount) = slot.mount.get() {
            mount.abandon().await;
        }
    }
}
