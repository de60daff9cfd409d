//! `DeleteVolume`. A volume moves into the trash at once, and a storage host deletes its files later.

use std::sync::Arc;
use std::time::Duration;

use forebay_client::Cluster;
use forebay_types::{Cred, FileKind, Owner};
use forebay_wire::meta::{QuotaChange, RenameHow, SetAttr};
use forebay_wire::tier::TaskSpec;

use super::Controller;
use crate::id::{VOLUMES, VolumeId};
use crate::proto;
use crate::status::{Result, found, status};

/// In the directory of the volumes. No volume can have this name.
const TRASH: &str = ".trash";
/// Interval between attempts after a failure.
const RETRY_EVERY: Duration = Duration::from_secs(30);

impl Controller {
    pub(super) async fn delete(self: Arc<Self>, id: String) -> Result<proto::Empty> {
        if let VolumeId::Created(name) = VolumeId::parse(&id)? {
            self.discard(&name).await?;
        }
        Ok(proto::Empty {})
    }

    pub(super) async fn discard(&self, name: &str) -> Result<()> {
        let (fs, root, name) = (&self.fs, Cred::ROOT, name.as_bytes());
        let Some(volumes) = found(fs.resolve(&root, VOLUMES).await)? else { return Ok(()) };
        let Some(volume) = found(fs.lookup(&root, volumes.ino, name).await)? else { return Ok(()) };
        if !self.has_created(&volume).await? {
            return Err(status!(AlreadyExists, "/{VOLUMES} has other data under this name: move it away"));
        }
        if volume.kind != FileKind::Directory {
            return Ok(fs.unlink(&root, volumes.ino, name).await?);
        }
        let trash = fs.make_dir(&root, volumes.ino, TRASH.as_bytes(), 0o700).await?.ino;
        fs.rename(&root, (volumes.ino, name), (trash, volume.ino.0.to_string().as_bytes()), RenameHow::NoReplace)
            .await?;
        self.has_trash.notify_one();
        Ok(())
    }

    async fn remove_all(&self) -> Result<()> {
        let (fs, root) = (&self.fs, Cred::ROOT);
        let Some(trash) = found(fs.resolve(&root, &format!("{VOLUMES}/{TRASH}")).await)? else { return Ok(()) };
        for entry in fs.list(&root, trash.ino).await? {
            // First, because only the directory tells which quota it had.
            found(fs.quota().update(QuotaChange::Unset { owner: Owner::Directory(entry.ino) }).await)?;
            // The host removes only what the top's owner could. A user cannot move a tree into a directory quota.
            fs.set(&root, entry.ino, SetAttr { uid: Some(0), ..SetAttr::default() }).await?;
            let task =
                TaskSpec::Remove { fs: fs.id(), parent: trash.ino, name: String::from_utf8_lossy(&entry.name).into() };
            fs.cluster().run_task(Cluster::new_task_id()?, task, |_| {}).await?;
        }
        Ok(())
    }

    pub(super) async fn empty_trash(self: Arc<Self>) {
        loop {
            match self.remove_all().await {
                Ok(()) => self.has_trash.notified().await,
                Err(status) => {
                    tracing::warn!(reason = status.message, "cannot empty /{VOLUMES}/{TRASH}; retrying");
                    // No event says that the hosts work again.
                    tokio::time::sleep(RETRY_EVERY).await;
                }
            }
        }
    }
}
