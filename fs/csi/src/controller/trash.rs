//! `DeleteVolume`. A volume moves into the trash at once, and a storage host deletes its files later.

use std::sync::Arc;
use std::time::Duration;

use forebay_client::Cluster;
use forebay_types::{Cred, FileKind, InodeId, Owner};
use forebay_wire::meta::{QuotaChange, RenameHow, SetAttr};
use forebay_wire::tier::TaskSpec;

use super::{BEGUN_XATTR, Controller, XATTR};
use crate::id::{VOLUMES, VolumeId};
use crate::proto;
use crate::status::{Result, found, status};

/// In the directory of the volumes. No volume can have this name.
const TRASH: &str = ".trash";
/// Interval between attempts after a failure.
const RETRY_EVERY: Duration = Duration::from_secs(30);
/// An unfinished volume whose creation has not been tried again for this long has lost its claim.
const ABANDONED_AFTER_S: i64 = 86_400;
const SWEEP_EVERY: Duration = Duration::from_secs(3600);

impl Controller {
    pub(super) async fn delete(self: Arc<Self>, id: String) -> Result<proto::Empty> {
        if let VolumeId::Created(name) = VolumeId::parse(&id)? {
            self.locked(&name, self.discard(&name, None)).await?;
        }
        Ok(proto::Empty {})
    }

    /// With `only`, another inode of that name stays. A controller that has lost its lock has a successor.
    pub(super) async fn discard(&self, name: &str, only: Option<InodeId>) -> Result<()> {
        let (fs, root, name) = (&self.fs, Cred::ROOT, name.as_bytes());
        let Some(volumes) = found(fs.resolve(&root, VOLUMES).await)? else { return Ok(()) };
        let Some(volume) = found(fs.lookup(&root, volumes.ino, name).await)? else { return Ok(()) };
        if only.is_some_and(|ino| ino != volume.ino) {
            return Ok(());
        }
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

    /// Kubernetes deletes no volume whose creation has failed.
    async fn discard_abandoned(&self) -> Result<()> {
        let (fs, root) = (&self.fs, Cred::ROOT);
        let Some(volumes) = found(fs.resolve(&root, VOLUMES).await)? else { return Ok(()) };
        for entry in fs.list(&root, volumes.ino).await? {
            let is_abandoned = async || -> Result<bool> {
                let Some(volume) = found(fs.getattr(entry.ino).await)? else { return Ok(false) };
                let names = found(fs.listxattr(&root, entry.ino).await)?.unwrap_or_default();
                let has = |wanted: &[u8]| names.iter().any(|name| name == wanted);
                Ok(has(BEGUN_XATTR)
                    && !has(XATTR)
                    && volume.ctime.secs + ABANDONED_AFTER_S < forebay_client::wall_clock().secs)
            };
            if is_abandoned().await? {
                let name = String::from_utf8_lossy(&entry.name);
                let discard =
                    async { if is_abandoned().await? { self.discard(&name, Some(entry.ino)).await } else { Ok(()) } };
                // A volume that is locked is being filled.
                let _ = self.locked(&name, discard).await;
            }
        }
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
        let mut sweeps = tokio::time::interval(SWEEP_EVERY);
        loop {
            match self.remove_all().await {
                Ok(()) => tokio::select! {
                    () = self.has_trash.notified() => {}
                    // The next sweep tries again.
                    _ = sweeps.tick() => drop(self.discard_abandoned().await),
                },
                Err(status) => {
                    tracing::warn!(reason = status.message, "cannot empty /{VOLUMES}/{TRASH}; retrying");
                    // No event says that the hosts work again.
                    tokio::time::sleep(RETRY_EVERY).await;
                }
            }
        }
    }
}
