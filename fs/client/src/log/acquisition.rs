//! Acquires existing files under exclusive leases, so that operations on them can run locally.

use forebay_meta::DelegatedTree;
use forebay_types::{Cred, FileKind, InodeId, Timestamp};
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaReply, MutateOp, ReadOp};

use super::DELEGATION_WAIT;
use crate::file::opens::heard;
use crate::leases::AttrPrefetch;
use crate::shard::Shards;

impl Shards {
    /// Whether neither this client nor the shard treats a file as open.
    pub(super) fn is_idle(&self, ino: InodeId) -> bool {
        !self.opens.is_open(ino) && self.files.find(ino).is_none() && !self.opens.lock().is_close_deferred(ino)
    }

    /// Whether a file is idle once its deferred close is sent.
    fn can_be_idle(&self, ino: InodeId) -> bool {
        let is_clean = || self.files.find(ino).is_none_or(|file| file.try_lock().is_some_and(|it| it.is_clean()));
        let is_close_deferred = self.opens.lock().is_close_deferred(ino);
        self.is_idle(ino) || is_close_deferred && is_clean()
    }

    /// The directory whose delegation should be requested before `op`, if any.
    pub(super) fn wanted_directory(&self, op: &MutateOp) -> Option<InodeId> {
        // Any other rename runs on the shard, which ends the delegation again.
        if let MutateOp::Rename { parent, name, .. } = op {
            let ino = *self.leases.expected(*parent, name).first()?;
            let is_file = self.leases.attr(ino)?.kind != FileKind::Directory && ino.shard() == parent.shard();
            if !is_file || !(self.delegations().has_file(ino) || self.can_be_idle(ino)) {
                return None;
            }
        }
        self.delegations().is_wanted(op)
    }

    /// Acquires the file that `op` changes, with those that are likely to follow. Returns whether to try `op` again.
    pub(super) async fn acquire_for(&self, op: &MutateOp) -> bool {
        let delegations = self.delegations();
        if !delegations.wanted {
            return false;
        }
        if let Some(ino) = DelegatedTree::changes_attributes(op) {
            return delegations.changes_many() && self.acquire_by_number(ino).await;
        }
        let links = |ino: InodeId| self.leases.attr(ino).map(|attr| attr.nlink);
        match (op, delegations.look(|mirrors| mirrors.linked_file(op))) {
            (MutateOp::Link { .. }, Some(ino)) => self.acquire_by_number(ino).await,
            (MutateOp::Unlink { parent, .. }, Some(ino)) if ino.shard() != parent.shard() => match links(ino) {
                Some(1) => self.allow_removal(*parent, ino).await,
                _ => self.acquire_by_number(ino).await,
            },
            (MutateOp::Unlink { .. }, Some(ino)) => match links(ino) {
                Some(1) => self.adopt(op).await,
                Some(_) => self.acquire_by_number(ino).await,
                None => self.adopt(op).await || self.acquire_by_number(ino).await,
            },
            (MutateOp::Rename { parent, name, new_parent, new_name, .. }, _) => {
                let mut any = false;
                for (dir, name) in [(*parent, name), (*new_parent, new_name)] {
                    any |= match delegations.look(|mirrors| mirrors.find(dir, name)) {
                        Some(ino) if ino.shard() != dir.shard() => return false,
                        Some(ino) if links(ino) > Some(1) => self.acquire_by_number(ino).await,
                        Some(_) => self.adopt(op).await,
                        None => false,
                    };
                }
                any
            }
            _ => false,
        }
    }

    /// Lets the only link of another shard's file be removed without acquiring the file.
    async fn allow_removal(&self, parent: InodeId, ino: InodeId) -> bool {
        if !self.can_be_idle(ino) {
            return false;
        }
        // The shard cannot free a file that it still treats as open.
        heard(self.flush_deferred_closes_of(std::iter::once(ino))).await;
        self.leases.lock().invalidate(ino);
        self.delegations().note_lone(parent, ino);
        true
    }

    /// Sends a request for `inodes`. A failure counts as an empty reply.
    async fn ask_for(&self, inodes: Vec<InodeId>, op: fn(Vec<InodeId>) -> ReadOp) -> MetaAnswer {
        let Some(shard) = inodes.first().map(|ino| ino.shard()) else { return MetaReply::Done.into() };
        // A file that its shard treats as open cannot be removed locally.
        heard(self.flush_deferred_closes_of(inodes.iter().copied())).await;
        let call = MetaCall::Read { fs: self.fs, session: self.session.id(), cred: Cred::ROOT, op: op(inodes) };
        let asked = tokio::time::timeout(DELEGATION_WAIT, self.call(shard, call)).await;
        asked.ok().and_then(Result::ok).unwrap_or_else(|| MetaReply::Done.into())
    }

    /// Acquires files with one link by their entries in a delegated directory. Returns whether it got any.
    async fn adopt(&self, op: &MutateOp) -> bool {
        let delegations = self.delegations();
        let _one_at_a_time = delegations.acquiring.lock().await;
        let Some(inodes) = delegations.begin_acquisition(op, |ino| self.can_be_idle(ino)) else { return false };
        let answer = self.ask_for(inodes, |inodes| ReadOp::Adopt { inodes }).await;
        let files = if let MetaReply::Adopted(files) = &answer.reply { &files[..] } else { &[] };
        // Hold the lease lock, so that a revocation either has already arrived or will find the files in the mirror.
        let core = self.leases.lock();
        let now = self.leases.now();
        delegations.end_acquisition(files, |ino| core.mode(ino, now), |ino| self.is_idle(ino))
    }

    /// Acquires a file and those with the numbers around it. Returns whether it has entered the mirror.
    async fn acquire_by_number(&self, ino: InodeId) -> bool {
        let delegations = self.delegations();
        let is_directory = self.leases.attr(ino).is_some_and(|attr| attr.kind == FileKind::Directory);
        if self.cluster.level() < Level::FIVE || is_directory || delegations.has_file(ino) || !self.can_be_idle(ino) {
            return false;
        }
        let _one_at_a_time = delegations.acquiring.lock().await;
        let has_capacity = self.leases.has_lease_capacity(AttrPrefetch::Likely);
        let may = |other| (has_capacity || other == ino) && self.can_be_idle(other);
        let Some((map, inodes)) = self.cluster.known_map().zip(delegations.begin_files(ino, may)) else {
            // Another caller's batch may have brought it.
            return delegations.has_file(ino);
        };
        let answer = self.ask_for(inodes, |inodes| ReadOp::Acquire { inodes }).await;
        let reply = match &answer.reply {
            MetaReply::Acquired { now, files } => (*now, &files[..]),
            _ => (Timestamp::default(), &[][..]),
        };
        let of = ((self.fs, self.session.id()), map.shards.len() as u16);
        // Hold the lease lock, as above.
        let core = self.leases.lock();
        let now = self.leases.now();
        delegations.end_files(of, reply, |ino| core.may_take_over(ino, &answer, now) && self.is_idle(ino))
    }
}
