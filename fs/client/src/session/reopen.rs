//! Replaces a session that the cluster has ended, so that a mount outlives a long outage.
//!
//! The new session starts as if every shard had a new leader and the leases had expired: the registration reclaims the
//! open files, and the dirty data of files that no other client has changed. Locks, delegations and uncommitted stripes
//! belonged to the old session, and are lost.

use std::time::Duration;

use bytes::Bytes;
use forebay_types::{Cred, Errno};
use forebay_wire::cluster::ClusterError;
use forebay_wire::xattr;

use crate::ClientError;
use crate::filesystem::Filesystem;
use crate::session::Session;

/// Pause between attempts to open a session. No event signals that the cluster is back.
const PAUSE: Duration = Duration::from_secs(1);

impl Filesystem {
    /// From now on, the session outlasts an outage of two hours, with its locks and unsent work. The client opens a new
    /// session as `client` whenever the cluster has ended this one. Operations wait for that.
    /// A mutation that was in flight fails with [`ClientError::SessionEnded`], and so does every operation if the
    /// filesystem was deleted or restored meanwhile.
    pub async fn reopen_ended_sessions(&self, client: &str) -> Result<(), ClientError> {
        let restored = self.last_restore().await?;
        self.cluster().ask(&super::renewal(self.cluster(), self.session(), true)).await?;
        self.start_reopening(client.to_owned(), restored);
        Ok(())
    }

    pub(crate) fn start_reopening(&self, client: String, restored: Option<Bytes>) {
        self.shards.session.set_replaced(true);
        self.shards.session.reopens_as.get_or_init(|| (client.clone(), restored.clone()));
        self.spawn("session", move |fs| fs.keep_session_open(client.clone(), restored.clone()));
    }

    /// A value that changes with every restore of the filesystem; `None` before the first.
    pub async fn last_restore(&self) -> Result<Option<Bytes>, ClientError> {
        match self.getxattr(&Cred::ROOT, self.root(), xattr::RESTORED.as_bytes()).await {
            Err(ClientError::Posix(Errno::NoData)) => Ok(None),
            found => found.map(Some),
        }
    }

    async fn keep_session_open(self, client: String, restored: Option<Bytes>) {
        loop {
            self.shards.session.until_ended().await;
            match self.reopen(&client, restored.as_ref()).await {
                Ok(true) => tracing::warn!(session = %self.session(), "opened a new session after an outage"),
                Ok(false) | Err(ClientError::Cluster(ClusterError::NoFilesystem { .. })) => {
                    let filesystem = self.name();
                    tracing::error!(filesystem, "the filesystem was deleted or restored: unmount and mount again");
                    return self.shards.session.set_replaced(false);
                }
                Err(error) => {
                    tracing::info!(%error, "cannot open a new session; retrying");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Returns false if the filesystem is no longer the one that was mounted.
    async fn reopen(&self, client: &str, restored: Option<&Bytes>) -> Result<bool, ClientError> {
        let map = self.cluster().current_map().await?;
        // A recovery closes every filesystem as a restore does. No session opens until its mark shows whether it was one.
        if map.filesystems.iter().all(|fs| fs.id != self.id() || fs.is_being_deleted()) {
            return Ok(false);
        }
        // Opened first, because a session prevents a restore and a deletion.
        let next = Session::open(self.cluster(), client, self.name()).await?;
        let is_same = self.is_unchanged(client, restored).await;
        if !matches!(is_same, Ok(true)) {
            next.close(PAUSE).await;
            return is_same;
        }
        let held = Vec::from_iter(self.shards.locks.held().all());
        self.shards.lose_locks(self.shards.holders_of(&held).await);
        for shard in map.shards.iter().map(|shard| shard.id) {
            self.shards.lose_delegations(shard);
        }
        self.write_back.pool.clear();
        self.files.space_grant.clear();
        for file in self.files.all() {
            // Dropped outside the file's lock.
            let _abandoned = file.lock().take_prewritten();
        }
        self.shards.session.continue_as(&next);
        self.journal_session();
        Ok(true)
    }

    async fn is_unchanged(&self, client: &str, restored: Option<&Bytes>) -> Result<bool, ClientError> {
        let now = Box::pin(Self::mount(self.cluster(), self.name(), client)).await?;
        let mark = now.last_restore().await;
        now.abandon().await;
        Ok(now.id() == self.id() && mark?.as_ref() == restored)
    }
}
