//! Keeps whole trees in private directories, and clones them into users' own.

use async_trait::async_trait;
use forebay_client::{ClientError, Cluster};
use forebay_control::view::{CONTROL, JOBS};
use forebay_tier::name;
use forebay_types::{Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{RenameHow, SetAttr, XattrWhen};
use forebay_wire::tier::{Generation, TaskSpec, TierError, TierReply, TierRequest, TierUser};

use super::calls::Calls;
use super::clone::Cloner;
use super::survey::Survey;
use super::{ForebayFs, ROOT, failed};
use crate::core::{OutputFiles, Restore};
use crate::fs::{CLONED_OUTPUTS, FsError, Located, Placement, TreeFs};
use crate::saves::{Unfinished, Verdict};

/// On a hot copy: the id of its generation.
const GENERATION_XATTR: &[u8] = b"trusted.forebay-generation";
/// Where sources are staged on their way into workspaces.
const INCOMING: (&str, &str) = ("/.forebay", "incoming");
/// How often a clone is tried at a quota after a removal, whose space is credited within seconds.
const QUOTA_TRIES: (u32, std::time::Duration) = (5, std::time::Duration::from_secs(1));

pub(super) fn cred_of(user: &TierUser) -> Cred {
    Cred::of_user(user.uid, user.gid, user.groups.iter().copied())
}

fn in_the_way(path: &str, cause: &str) -> ClientError {
    TierError::Invalid { reason: format!("{path} {cause}: move it, or choose another path") }.into()
}

impl Calls {
    /// Removes a tree with the rights of its owner, so no user must be able to replace it in `parent`.
    pub async fn remove_tree(&self, parent: InodeId, name: &str) -> Result<(), ClientError> {
        if self.lookup(parent, name).await?.is_none() {
            return Ok(());
        }
        let spec = TaskSpec::Remove { fs: self.fs.id(), parent, name: name.into() };
        self.fs.cluster().run_task(Cluster::new_task_id()?, spec, |_| {}).await.map(drop)
    }

    /// The work happens in a directory of root's beside the result, because a rename cannot enter a directory quota.
    pub async fn place(&self, from: Option<InodeId>, to: Placement<'_>) -> Result<(), ClientError> {
        let (user, path) = (cred_of(to.user), name::trim(to.path));
        name::components(path, path)?;
        let (base, (above, last)) = (self.find(to.base).await?.ok_or(Errno::NoEntry)?, name::split(path));
        let mut parent = base;
        for part in above.split_terminator('/') {
            parent = self.fs.make_dir(&user, parent.ino, part.as_bytes(), 0o755).await?;
        }
        let exists = self.lookup(parent.ino, last).await?.is_some();
        if exists && !(to.replaces && parent.uid == user.uid) {
            return Err(in_the_way(path, "exists"));
        }
        let (own, private) = self.private_beside(base.ino, path).await?;
        let (old, new, target) = ((private, &b"old"[..]), (private, &b"new"[..]), (parent.ino, last.as_bytes()));
        let placed = async {
            // The first round is for what an interrupted call has left.
            for moves in [false, exists] {
                if moves {
                    self.fs.rename(&ROOT, target, old, RenameHow::NoReplace).await?;
                }
                if self.lookup(private, "old").await?.is_some_and(|it| it.uid != user.uid) {
                    self.fs.rename(&ROOT, old, target, RenameHow::NoReplace).await?;
                    return Err(in_the_way(path, "belongs to another user"));
                }
                self.remove_tree(private, "old").await?;
            }
            if let Some(from) = from {
                let shared_mode = if to.replaces { 0 } else { base.mode & 0o2020 };
                self.clone_within_quota(from, private, &user, shared_mode, if exists { QUOTA_TRIES.0 } else { 1 })
                    .await?;
            }
            // The shard checks that the user may create the name.
            self.fs.mkdir(&user, target.0, target.1, 0o755).await?;
            let Some(clone) = self.lookup(private, "new").await?.filter(|_| from.is_some()) else { return Ok(()) };
            if clone.kind != FileKind::Directory {
                self.fs.rmdir(&user, target.0, target.1).await?;
                return self.fs.rename(&ROOT, new, target, RenameHow::NoReplace).await;
            }
            self.fs.rename(&ROOT, new, target, RenameHow::Replace).await
        };
        let placed = placed.await;
        self.remove_private(base.ino, (&own, private)).await.and(placed)
    }

    /// Returns the name and the inode of root's directory in `base` in which the tree for `path` is prepared.
    pub async fn private_beside(&self, base: InodeId, path: &str) -> Result<(String, InodeId), ClientError> {
        let own = format!(".forebay-staging-{}", &blake3::hash(path.as_bytes()).to_hex()[..16]);
        let private = self.fs.make_dir(&ROOT, base, own.as_bytes(), 0o700).await?;
        if private.uid != 0 || private.mode & 0o077 != 0 {
            return Err(in_the_way(&own, "exists"));
        }
        Ok((own, private.ino))
    }

    pub async fn remove_private(&self, base: InodeId, (own, private): (&str, InodeId)) -> Result<(), ClientError> {
        self.remove_tree(private, "new").await?;
        match self.fs.rmdir(&ROOT, base, own.as_bytes()).await {
            Err(ClientError::Posix(Errno::NotEmpty | Errno::NoEntry)) => Ok(()),
            removed => removed,
        }
    }

    /// Clones a tree to `new` in a private directory.
    pub async fn clone_within_quota(
        &self,
        from: InodeId,
        private: InodeId,
        user: &Cred,
        shared_mode: u16,
        mut tries: u32,
    ) -> Result<(), ClientError> {
        loop {
            self.remove_tree(private, "new").await?;
            tries -= 1;
            match Cloner::writable(&self.fs, user.clone(), from, (private, b"new"), shared_mode).await {
                // Nothing announces a shard's next budget.
                Err(ClientError::Posix(Errno::Quota)) if tries > 0 => tokio::time::sleep(QUOTA_TRIES.1).await,
                cloned => return cloned.map(drop),
            }
        }
    }
}

impl ForebayFs {
    /// Removes what the transfers of an earlier stager have left.
    pub(crate) async fn clear_incoming(&self) -> Result<(), FsError> {
        let clear = |calls: Calls| async move {
            match calls.find_own(INCOMING.0).await? {
                Some(parent) => calls.remove_tree(parent, INCOMING.1).await,
                None => Ok(()),
            }
        };
        self.with(INCOMING.0, clear).await
    }
}

#[async_trait]
impl TreeFs for ForebayFs {
    async fn generations(&self, at: &Located, user: &TierUser) -> Result<Vec<Generation>, FsError> {
        let request = TierRequest::Generations { tier: at.tier, prefix: at.prefix.clone(), as_user: user.clone() };
        match self.cluster.probe(&request).await.map_err(failed(at.prefix.clone()))? {
            TierReply::Generations(all) => Ok(all),
            _ => Err(FsError::Unreachable { reason: "unexpected reply to a listing of generations".into() }),
        }
    }

    async fn directory(&self, path: &str) -> Result<Option<InodeId>, FsError> {
        Ok(self.find(path).await?.map(|attr| attr.ino))
    }

    async fn private_directory(&self, view: Option<&str>) -> Result<InodeId, FsError> {
        let find = |calls: Calls| async move {
            match view {
                Some(view) => Ok(calls.clones_of(view).await?.1),
                None => {
                    Ok(calls.directory(calls.ensure_own(INCOMING.0).await?, INCOMING.1, (0, 0), 0o700, None).await?.ino)
                }
            }
        };
        self.with(view.unwrap_or(INCOMING.0), find).await
    }

    async fn empty_directory(&self, parent: InodeId, name: &str, user: &TierUser) -> Result<InodeId, FsError> {
        let make = |calls: Calls| async move {
            calls.remove_tree(parent, name).await?;
            let made = calls.fs.mkdir(&ROOT, parent, name.as_bytes(), 0o755).await?.ino;
            calls
                .fs
                .set(&ROOT, made, SetAttr { uid: Some(user.uid), gid: Some(user.gid), ..SetAttr::default() })
                .await
                .map(|_| made)
        };
        self.with(name, make).await
    }

    async fn remove_tree(&self, parent: InodeId, name: &str) -> Result<(), FsError> {
        self.with(name, |calls| async move { calls.remove_tree(parent, name).await }).await
    }

    async fn keep_hot(&self, parent: InodeId, path: &str, name: &str, generation: &Generation) -> Result<(), FsError> {
        let keep = |calls: Calls| async move {
            let (mut above, mut tree) = (parent, parent);
            for part in path.split('/') {
                // The path leads through a symlink, or an earlier call has moved the tree.
                let Some(found) = calls.lookup(tree, part).await?.filter(|it| it.kind == FileKind::Directory) else {
                    return Ok(());
                };
                (above, tree) = (tree, found.ino);
            }
            calls.fs.setxattr(&ROOT, tree, GENERATION_XATTR, generation.id.as_bytes(), XattrWhen::Always).await?;
            calls.remove_tree(parent, name).await?;
            calls
                .fs
                .rename(&ROOT, (above, name::split(path).1.as_bytes()), (parent, name.as_bytes()), RenameHow::NoReplace)
                .await
        };
        self.with(name, keep).await
    }

    async fn find_hot(
        &self,
        view: &str,
        name: &str,
        generation: &Generation,
        user: &TierUser,
    ) -> Result<Option<InodeId>, FsError> {
        let path = &format!("{JOBS}/{view}/{CONTROL}/{CLONED_OUTPUTS}/{name}");
        let find = |calls: Calls| async move {
            let Some(tree) = calls.find(path).await?.filter(|it| it.uid == user.uid) else { return Ok(None) };
            if !calls
                .fs
                .getxattr(&ROOT, tree.ino, GENERATION_XATTR)
                .await
                .is_ok_and(|id| id == generation.id.as_bytes())
            {
                return Ok(None);
            }
            let found = Survey::of(&calls.fs, &cred_of(user), tree.ino, &Default::default(), false).await?;
            // An export rewrites or replaces a link that leaves the tree.
            Ok(((found.files, found.bytes) == (generation.files, generation.bytes) && !found.has_outer_link)
                .then_some(tree.ino))
        };
        self.with(path, find).await
    }

    async fn place(&self, from: Option<InodeId>, to: Placement<'_>) -> Result<(), FsError> {
        self.with(to.path, |calls| async move { calls.place(from, to).await }).await
    }

    async fn link_checkpoint(&self, view: &str, restore: &Restore, uid: u32) -> Result<(), FsError> {
        self.with(crate::core::CHECKPOINTS, |calls| async move { calls.link_checkpoint(view, restore, uid).await })
            .await
    }

    async fn left_saves(&self, view: &str, restore: &Restore, user: &TierUser) -> Result<Option<Verdict>, FsError> {
        self.with(&restore.path, |calls| async move { calls.left_saves(view, restore, user).await }).await
    }

    async fn mend(&self, from: Option<InodeId>, to: Placement<'_>, saves: &[Unfinished]) -> Result<(), FsError> {
        self.with(to.path, |calls| async move { calls.mend(from, to, saves).await }).await
    }

    async fn move_tree(&self, from: &str, to: Placement<'_>) -> Result<(), FsError> {
        let rename = |calls: Calls| async move {
            calls.place(None, to).await?;
            let (fs, user, (above, old), (aside, new)) =
                (&calls.fs, cred_of(to.user), name::split(from), name::split(to.path));
            let above = fs.resolve(&ROOT, name::trim(&format!("{}/{above}", to.base))).await?.ino;
            let aside = fs.resolve(&ROOT, name::trim(&format!("{}/{aside}", to.base))).await?.ino;
            fs.rmdir(&user, aside, new.as_bytes()).await?;
            fs.rename(&user, (above, old.as_bytes()), (aside, new.as_bytes()), RenameHow::NoReplace).await
        };
        self.with(from, rename).await
    }

    async fn await_closed_files(&self, view: &str, files: &OutputFiles) -> Result<(), FsError> {
        self.with(&files.path, |calls| async move { super::rest::await_closed_files(&calls, view, files).await }).await
    }
}
