//! The directories of workspaces. Each holds its own record, in an extended attribute.
//!
//! ```text
//! /workspace/<user>/<name>              in use
//! /workspace/.expired/<user>/<name>     can be restored
//! /workspace/.expired/.purged/<inode>   is being removed
//! ```
//!
//! Only root can write the directories above them, so a user can neither move a workspace nor plant one.

use forebay_client::ClientError;
use forebay_control::workspace::ShareAccess;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, Limits, Owner, Quota};
use forebay_wire::meta::{RenameHow, SetAttr, XattrWhen};
use forebay_wire::tier::{TaskSpec, TierError};
use futures::{StreamExt, TryStreamExt, stream};

use super::acl::{self, Acl};
use super::calls::Calls;
use super::{ForebayFs, ROOT};
use crate::fs::FsError;
use crate::workspaces::{Grant, WORKSPACES, Workspace};

const EXPIRED: &str = ".expired";
const PURGED: &str = ".purged";
const RECORD_XATTR: &[u8] = forebay_wire::xattr::WORKSPACE.as_bytes();
/// Inodes whose ACL is changed concurrently.
const CONCURRENCY: usize = 32;

pub(crate) fn parent_path(owner: &str, expired: bool) -> String {
    if expired { format!("{WORKSPACES}/{EXPIRED}/{owner}") } else { format!("{WORKSPACES}/{owner}") }
}

fn in_the_way(path: &str) -> ClientError {
    let reason = format!("{path} exists and is no directory of workspaces; ask an administrator to move it");
    TierError::Invalid { reason }.into()
}

impl Calls {
    /// Creates the directories of a path. Unlike [`Self::ensure_own`], it moves nothing: the site may have its own.
    async fn workspace_parent(&self, path: &str) -> Result<InodeId, ClientError> {
        let mut dir = self.fs.root();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let mode = if name == EXPIRED { 0o700 } else { 0o755 };
            match self.fs.make_dir(&ROOT, dir, name.as_bytes(), mode).await {
                Ok(attr) if attr.uid == 0 && attr.mode & 0o022 == 0 => dir = attr.ino,
                Ok(_) | Err(ClientError::Posix(Errno::NotDirectory)) => return Err(in_the_way(path)),
                Err(error) => return Err(error),
            }
        }
        Ok(dir)
    }

    async fn read_workspace(&self, dir: InodeId, expired: bool) -> Result<Option<Workspace>, ClientError> {
        match self.fs.getxattr(&ROOT, dir, RECORD_XATTR).await {
            Err(ClientError::Posix(Errno::NoData | Errno::NoEntry)) => Ok(None),
            value => Ok(serde_json::from_slice(&value?).ok().map(|record| Workspace { dir, expired, ..record })),
        }
    }

    pub async fn find_workspace(&self, owner: &str, name: &str) -> Result<Option<Workspace>, ClientError> {
        for expired in [false, true] {
            let Some(parent) = self.find_own(&parent_path(owner, expired)).await? else { continue };
            let Some(dir) = self.lookup(parent, name).await? else { continue };
            let found = self.read_workspace(dir.ino, expired).await?;
            if let Some(found) = found.filter(|found| found.owner == owner && found.name == name) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    async fn list_workspaces(&self) -> Result<Vec<Workspace>, ClientError> {
        let mut all = Vec::new();
        for expired in [false, true] {
            let Some(users) = self.find_own(&parent_path("", expired)).await? else { continue };
            for user in self.fs.list(&ROOT, users).await? {
                if user.name.starts_with(b".")
                    || user.attr.is_none_or(|it| it.kind != FileKind::Directory || it.uid != 0)
                {
                    continue;
                }
                for entry in self.fs.list(&ROOT, user.ino).await? {
                    let found = self.read_workspace(entry.ino, expired).await?;
                    all.extend(found.filter(|found| found.owner == user.name && found.name == entry.name));
                }
            }
        }
        Ok(all)
    }

    async fn write_workspace(&self, workspace: &Workspace) -> Result<(), ClientError> {
        let value = serde_json::to_vec(workspace).unwrap_or_default();
        self.fs.setxattr(&ROOT, workspace.dir, RECORD_XATTR, &value, XattrWhen::Always).await
    }

    async fn limit_workspace(&self, workspace: &Workspace) -> Result<(), ClientError> {
        let hard = Limits { bytes: Some(workspace.size_bytes), inodes: None };
        self.fs.quota().set_directory(workspace.dir, Quota { hard, ..Quota::default() }).await.map(drop)
    }

    async fn create_workspace(&self, workspace: &mut Workspace) -> Result<(), ClientError> {
        let parent = self.workspace_parent(&parent_path(&workspace.owner, false)).await?;
        // An interrupted call leaves an empty directory.
        let made = self.fs.make_dir(&ROOT, parent, workspace.name.as_bytes(), 0o700).await?;
        if !self.fs.list(&ROOT, made.ino).await?.is_empty() {
            return Err(in_the_way(&workspace.path()));
        }
        workspace.dir = made.ino;
        self.limit_workspace(workspace).await?;

        let (is_groups, gid) = (workspace.owner.starts_with('@'), Some(workspace.gid));
        // Root owns that of a group, or its creator would keep access after leaving the group.
        let (uid, mode) = ((!is_groups).then_some(workspace.uid), is_groups.then_some(0o2770));
        self.fs.set(&ROOT, made.ino, SetAttr { uid, gid, mode, ..SetAttr::default() }).await?;
        if is_groups {
            self.fs.setxattr(&ROOT, made.ino, acl::DEFAULT, &Acl::of_mode(0o770).encode(), XattrWhen::Always).await?;
        }
        self.write_workspace(workspace).await
    }

    /// Applies a grant to one inode, as the workspace's owner. What is private or another user's stays as it is.
    async fn grant(&self, workspace: &Workspace, attr: Attr, grant: &Grant) -> Result<(), ClientError> {
        let is_private = attr.mode & 0o077 == 0 && attr.ino != workspace.dir && grant.access != ShareAccess::None;
        if (attr.uid != workspace.uid && attr.ino != workspace.dir) || attr.kind == FileKind::Symlink || is_private {
            return Ok(());
        }
        let owner = Cred { uid: attr.uid, gid: workspace.gid, groups: Vec::new() };
        let is_dir = attr.kind == FileKind::Directory;
        let bits = match grant.access {
            ShareAccess::None => 0,
            ShareAccess::Read => 0o4 | u16::from(is_dir || attr.mode & 0o100 != 0),
            ShareAccess::Write => 0o6 | u16::from(is_dir || attr.mode & 0o100 != 0),
        };
        let mut mode = attr.mode;
        for name in [Some(acl::ACCESS), is_dir.then_some(acl::DEFAULT)].into_iter().flatten() {
            let mut list = match self.fs.getxattr(&ROOT, attr.ino, name).await {
                Err(ClientError::Posix(Errno::NoData)) if bits == 0 => continue,
                Err(ClientError::Posix(Errno::NoData)) => Acl::of_mode(mode),
                value => {
                    // A new default ACL starts from the mode, whose bits for the group are the mask of this one.
                    let value = value?;
                    mode = forebay_client::plain_mode(mode, &value);
                    Acl::decode(&value)
                }
            };
            list.set(grant.is_group, grant.id, bits);
            if name == acl::DEFAULT && !workspace.owner.starts_with('@') {
                // The owner keeps access to what others create.
                list.set(false, workspace.uid, 0o7);
            }
            self.fs.setxattr(&owner, attr.ino, name, &list.encode(), XattrWhen::Always).await?;
        }
        Ok(())
    }

    async fn share_workspace(&self, workspace: &Workspace, grant: &Grant) -> Result<(), ClientError> {
        let unless_gone = |result| match result {
            Err(ClientError::Posix(Errno::NoEntry | Errno::Stale | Errno::NotPermitted)) => Ok(()),
            result => result,
        };
        let mut directories = vec![self.fs.getattr(workspace.dir).await?];
        while let Some(dir) = directories.pop() {
            // A directory goes first, so that what is created in it meanwhile inherits the grant.
            unless_gone(self.grant(workspace, dir, grant).await)?;
            let entries = match self.fs.list(&ROOT, dir.ino).await {
                Err(ClientError::Posix(Errno::NoEntry)) => continue,
                entries => entries?,
            };
            let (below, files): (Vec<Attr>, Vec<Attr>) =
                entries.iter().filter_map(|entry| entry.attr).partition(|attr| attr.kind == FileKind::Directory);
            directories.extend(below);
            let granted =
                stream::iter(files).map(|attr| async move { unless_gone(self.grant(workspace, attr, grant).await) });
            granted.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        }
        Ok(())
    }

    /// Moves a workspace to `name` in the directory `to`.
    async fn move_workspace(&self, workspace: &Workspace, to: &str, name: &str) -> Result<(), ClientError> {
        let from = self.workspace_parent(&parent_path(&workspace.owner, workspace.expired)).await?;
        let to = self.workspace_parent(to).await?;
        self.fs.rename(&ROOT, (from, workspace.name.as_bytes()), (to, name.as_bytes()), RenameHow::NoReplace).await
    }

    async fn remove_purged(&self) -> Result<(), ClientError> {
        let Some(parent) = self.find_own(&parent_path(PURGED, true)).await? else { return Ok(()) };
        for entry in self.fs.list(&ROOT, parent).await? {
            // The task renames what it may not remove.
            let Ok(number) = String::from_utf8_lossy(&entry.name).parse::<u64>() else { continue };
            let spec = TaskSpec::Remove { fs: self.fs.id(), parent, name: number.to_string() };
            self.fs.cluster().run_task(forebay_client::Cluster::new_task_id()?, spec, |_| {}).await?;
        }
        Ok(())
    }
}

impl ForebayFs {
    /// Returns all workspaces, expired ones included.
    pub(crate) async fn workspaces(&self) -> Result<Vec<Workspace>, FsError> {
        self.with(WORKSPACES, |calls| async move { calls.list_workspaces().await }).await
    }

    /// Who can enter a workspace. Its owner can narrow that without a share, as `chmod` does.
    pub(crate) async fn workspace_visitors(&self, dir: InodeId) -> Result<Vec<(bool, Option<u32>, bool)>, FsError> {
        let read = |calls: Calls| async move {
            match tokio::join!(calls.fs.getattr(dir), calls.fs.getxattr(&ROOT, dir, acl::ACCESS)) {
                (Ok(attr), Ok(value)) => Ok(Acl::decode(&value).visitors(attr.gid).collect()),
                (Ok(attr), Err(ClientError::Posix(Errno::NoData))) => {
                    Ok(Acl::of_mode(attr.mode).visitors(attr.gid).collect())
                }
                (Err(ClientError::Posix(Errno::NoEntry)), _) | (_, Err(ClientError::Posix(Errno::NoEntry))) => {
                    Ok(Vec::new())
                }
                (Err(error), _) | (_, Err(error)) => Err(error),
            }
        };
        self.with(WORKSPACES, read).await
    }

    /// Returns the bytes that count against each workspace's size.
    pub(crate) async fn workspace_bytes(&self, workspaces: &[Workspace]) -> Result<Vec<u64>, FsError> {
        let owners: Vec<Owner> = workspaces.iter().map(|workspace| Owner::Directory(workspace.dir)).collect();
        let usage = self.with(WORKSPACES, |calls| async move { calls.fs.quota().usage(&owners).await }).await?;
        Ok(usage.iter().map(|(used, _)| used.bytes).collect())
    }

    pub(crate) async fn create_workspace(&self, workspace: &mut Workspace) -> Result<(), FsError> {
        self.with(&workspace.path(), |calls| async move { calls.create_workspace(workspace).await }).await
    }

    /// Stores a workspace's record, and with `is_resized` also its limit.
    pub(crate) async fn update_workspace(&self, workspace: &Workspace, is_resized: bool) -> Result<(), FsError> {
        let update = |calls: Calls| async move {
            if is_resized {
                calls.limit_workspace(workspace).await?;
            }
            calls.write_workspace(workspace).await
        };
        self.with(&workspace.path(), update).await
    }

    /// Applies a grant to everything in a workspace.
    pub(crate) async fn share_workspace(&self, workspace: &Workspace, grant: &Grant) -> Result<(), FsError> {
        self.with(&workspace.path(), |calls| async move { calls.share_workspace(workspace, grant).await }).await
    }

    /// Moves a workspace among the expired ones, or back.
    pub(crate) async fn set_expired(&self, workspace: &mut Workspace, expired: bool) -> Result<(), FsError> {
        let (known, to) = (&*workspace, parent_path(&workspace.owner, expired));
        self.with(&known.path(), |calls| async move { calls.move_workspace(known, &to, &known.name).await }).await?;
        workspace.expired = expired;
        Ok(())
    }

    /// Leaves a workspace's files to [`Self::remove_purged`].
    pub(crate) async fn purge_workspace(&self, workspace: &Workspace) -> Result<(), FsError> {
        let (to, name) = (parent_path(PURGED, true), workspace.dir.0.to_string());
        self.with(&workspace.path(), |calls| async move { calls.move_workspace(workspace, &to, &name).await }).await
    }

    pub(crate) async fn remove_purged(&self) -> Result<(), FsError> {
        self.with(WORKSPACES, |calls| async move { calls.remove_purged().await }).await
    }
}
