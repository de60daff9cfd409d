//! Quotas: setting them, reading usage, and assigning a tree to a directory quota.

use forebay_types::{Cred, Errno, FileKind, InodeId, Limits, Owner, Quota, ShardId, Space, Statfs, limits};
use forebay_wire::meta::{MetaReply, MutateOp, OwnerUsage, QuotaChange, QuotaState, ReadOp};
use futures::StreamExt;

use crate::filesystem::Filesystem;
use crate::{ClientError, Listing};

/// Number of inodes reassigned concurrently.
const ASSIGNED_AT_ONCE: usize = 64;

/// A filesystem's quota calls. Obtained from [`Filesystem::quota`].
#[derive(Clone, Copy)]
pub struct Quotas<'a> {
    fs: &'a Filesystem,
}

impl Filesystem {
    /// Returns a handle that sets quotas and reads usage.
    pub fn quota(&self) -> Quotas<'_> {
        Quotas { fs: self }
    }
}

impl Quotas<'_> {
    /// All quotas, in the order of their owners.
    pub async fn list(self) -> Result<Vec<QuotaState>, ClientError> {
        let mut all: Vec<QuotaState> = Vec::new();
        loop {
            let after = all.last().map(|state| state.owner);
            let op = ReadOp::Quotas { after, limit: limits::OWNERS_PER_MESSAGE as u32 };
            match self.fs.shards.read(ShardId(0), &Cred::ROOT, op).await? {
                MetaReply::Quotas(page) if page.is_empty() => return Ok(all),
                MetaReply::Quotas(page) => all.extend(page),
                _ => return Err(ClientError::UnexpectedReply { what: "Quotas" }),
            }
        }
    }

    /// One shard's usage for each owner, in order. Takes at most [`limits::OWNERS_PER_MESSAGE`] owners.
    pub async fn usage_in_shard(self, shard: ShardId, owners: &[Owner]) -> Result<Vec<OwnerUsage>, ClientError> {
        self.fs.shards.usage_in_shard(shard, owners).await
    }

    /// Each owner's usage over all shards, in order, and whether every shard enforces a limit for it.
    pub async fn usage(self, owners: &[Owner]) -> Result<Vec<(Space, bool)>, ClientError> {
        self.fs.shards.quota_usage(owners).await
    }

    /// The filesystem's capacity in bytes, if it has one.
    pub async fn capacity(self) -> Result<Option<u64>, ClientError> {
        self.fs.shards.capacity().await
    }

    /// Sets or removes the filesystem's capacity. It takes effect when the shards get their budgets.
    pub async fn set_capacity(self, bytes: Option<u64>) -> Result<(), ClientError> {
        let (owner, hard) = (Owner::FILESYSTEM, Limits { bytes, inodes: None });
        let change = match bytes {
            Some(_) => QuotaChange::Set { owner, quota: Quota { hard, ..Quota::default() } },
            None => QuotaChange::Unset { owner },
        };
        match self.update(change).await {
            Err(ClientError::Posix(Errno::NoEntry)) if bytes.is_none() => Ok(()),
            result => result,
        }
    }

    /// A directory's own quota, if it has one.
    pub async fn of_directory(self, dir: InodeId) -> Result<Option<Quota>, ClientError> {
        self.fs.shards.directory_quota(dir).await
    }

    /// Restricts `all` to a directory's quota: its hard limits, or the soft ones where no hard limit is set.
    pub(crate) async fn within_quota(self, dir: InodeId, all: Statfs) -> Result<Statfs, ClientError> {
        let Some(quota) = self.of_directory(dir).await? else { return Ok(all) };
        let used = self.usage(&[Owner::Directory(dir)]).await?.first().map_or(Space::default(), |(used, _)| *used);
        let mut left = all;
        if let Some(bytes) = quota.hard.bytes.or(quota.soft.bytes) {
            left.total_bytes = all.total_bytes.min(bytes);
            left.free_bytes = all.free_bytes.min(bytes.saturating_sub(used.bytes));
        }
        left.used_inodes = used.inodes;
        left.free_inodes = quota.hard.inodes.or(quota.soft.inodes).map(|inodes| inodes.saturating_sub(used.inodes));
        Ok(left)
    }

    /// All owners with any usage, sorted, with that usage.
    pub async fn owners(self) -> Result<Vec<(Owner, Space)>, ClientError> {
        let map = self.fs.shards.cluster.map().await?;
        let mut all = std::collections::BTreeMap::new();
        for shard in &map.shards {
            let mut after = None;
            loop {
                let op = ReadOp::Owners { after, limit: limits::OWNERS_PER_MESSAGE as u32 };
                let MetaReply::Owners(page) = self.fs.shards.read(shard.id, &Cred::ROOT, op).await? else {
                    return Err(ClientError::UnexpectedReply { what: "Owners" });
                };
                let Some((last, _)) = page.last() else { break };
                after = Some(*last);
                for (owner, space) in page {
                    let sum: &mut Space = all.entry(owner).or_default();
                    *sum = sum.plus(space);
                }
            }
        }
        Ok(all.into_iter().collect())
    }

    /// Changes a quota definition.
    pub async fn update(self, change: QuotaChange) -> Result<(), ClientError> {
        self.update_shard(ShardId(0), change).await
    }

    /// Sends a shard a quota change, such as its budget for an owner. [`Errno::Again`] if a newer decision exists.
    pub async fn update_shard(self, shard: ShardId, change: QuotaChange) -> Result<(), ClientError> {
        match self.fs.shards.mutate(shard, &Cred::ROOT, MutateOp::Quota(change)).await? {
            MetaReply::Done => Ok(()),
            _ => Err(ClientError::UnexpectedReply { what: "Quota" }),
        }
    }

    /// Sets a directory quota and charges the tree to it, except subtrees with their own quotas. Returns the number of
    /// inodes assigned. Safe to repeat after an interruption.
    pub async fn set_directory(self, dir: InodeId, quota: Quota) -> Result<u64, ClientError> {
        let (owner, above) = (Owner::Directory(dir), self.quota_above(dir).await?);
        self.update(QuotaChange::Set { owner, quota }).await?;
        let told = self.assign_tree(dir, above, Some(dir)).await?;
        self.update(QuotaChange::Whole { owner }).await?;
        Ok(told)
    }

    /// Removes a directory quota, and charges the tree to the nearest ancestor that has one.
    pub async fn unset_directory(self, dir: InodeId) -> Result<u64, ClientError> {
        let above = self.quota_above(dir).await?;
        let told = self.assign_tree(dir, Some(dir), above).await?;
        self.update(QuotaChange::Unset { owner: Owner::Directory(dir) }).await?;
        Ok(told)
    }

    /// Charges the trees again that a restore has taken back to before their quotas.
    pub async fn reassign_restored(self) -> Result<(), ClientError> {
        let mut stale = Vec::new();
        for QuotaState { owner, quota, .. } in self.list().await? {
            let (Owner::Directory(dir), Some(_)) = (owner, quota.filter(|_| owner != Owner::FILESYSTEM)) else {
                continue;
            };
            match self.quota_dir(dir).await {
                Err(ClientError::Posix(Errno::NoEntry)) => {}
                Ok(charged) if charged == Some(dir) => {}
                other => stale.push(other.map(|_| dir)?),
            }
        }
        for dir in stale {
            self.assign_tree(dir, self.quota_dir(dir).await?, Some(dir)).await?;
        }
        Ok(())
    }

    /// Charges an empty directory, and what is created in it, to the directory quota of `like`.
    pub async fn charge_like(self, dir: InodeId, like: InodeId) -> Result<(), ClientError> {
        let (from, to) = tokio::try_join!(self.quota_dir(dir), self.quota_dir(like))?;
        if from != to {
            self.update_shard(dir.shard(), QuotaChange::Assign { ino: dir, from, to }).await?;
        }
        Ok(())
    }

    /// The directory whose quota an inode is charged to.
    pub async fn quota_dir(self, ino: InodeId) -> Result<Option<InodeId>, ClientError> {
        match self.fs.shards.read(ino.shard(), &Cred::ROOT, ReadOp::QuotaDir { ino }).await? {
            MetaReply::QuotaDir(dir) => Ok(dir),
            _ => Err(ClientError::UnexpectedReply { what: "QuotaDir" }),
        }
    }

    /// The nearest ancestor with a quota. A directory without its own quota is charged to it.
    async fn quota_above(self, dir: InodeId) -> Result<Option<InodeId>, ClientError> {
        let quotas = self.list().await?;
        let is_limited = |ino| quotas.iter().any(|state| state.owner == Owner::Directory(ino));
        let mut at = dir;
        while at != self.fs.root() {
            at = self.fs.parent_of(at).await?;
            if is_limited(at) {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Charges a tree to another quota. Each directory goes before its contents, so that files created meanwhile get
    /// the right quota from the start.
    async fn assign_tree(self, root: InodeId, from: Option<InodeId>, to: Option<InodeId>) -> Result<u64, ClientError> {
        let mut told = 0;
        let mut todo = vec![root];
        while let Some(dir) = todo.pop() {
            if !self.assign(dir, from, to).await? {
                continue;
            }
            told += 1;
            let mut pages = self.fs.tree().pages(Listing::names(dir));
            while let Some(page) = pages.next().await {
                let entries = match page {
                    // The directory was removed since.
                    Err(ClientError::Posix(Errno::NoEntry)) => break,
                    page => page?,
                };
                let (dirs, files): (Vec<_>, Vec<_>) = entries.iter().partition(|it| it.kind == FileKind::Directory);
                todo.extend(dirs.iter().map(|entry| entry.ino));
                let files: Vec<InodeId> = files.iter().map(|entry| entry.ino).collect();
                let assigned = files.into_iter().map(|ino| self.assign(ino, from, to));
                let mut assigned = futures::stream::iter(assigned).buffer_unordered(ASSIGNED_AT_ONCE);
                while let Some(done) = assigned.next().await {
                    told += u64::from(done?);
                }
            }
        }
        Ok(told)
    }

    /// Charges an inode to another quota. Returns false if it is gone or is charged to a third quota.
    async fn assign(self, ino: InodeId, from: Option<InodeId>, to: Option<InodeId>) -> Result<bool, ClientError> {
        match self.update_shard(ino.shard(), QuotaChange::Assign { ino, from, to }).await {
            Ok(()) => Ok(true),
            Err(ClientError::Posix(Errno::Exists | Errno::NoEntry)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
