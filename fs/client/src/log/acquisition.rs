//! Acquires existing files and directories under exclusive leases, so that operations on them can run locally.

use forebay_cache::Purpose;
use forebay_meta::DelegatedTree;
use forebay_types::{Attr, Cred, FileKind, InodeId, Timestamp};
use forebay_wire::level::Level;
use forebay_wire::meta::{AcquiredFile, MetaAnswer, MetaCall, MetaReply, MutateOp, ReadOp, RenameHow, SUBTREE_ENTRIES};

use super::DELEGATION_WAIT;
use crate::file::FileState;
use crate::file::opens::heard;
use crate::leases::AttrPrefetch;
use crate::shard::Shards;

/// Whether the entries of a directory cost less than a commit.
fn is_small_directory(attr: &Attr) -> bool {
    attr.parts == 0 && attr.size + 2 <= SUBTREE_ENTRIES
}

impl Shards {
    /// Whether neither this client nor the shard treats a file as open.
    pub(super) fn is_idle(&self, ino: InodeId) -> bool {
        !self.opens.is_open(ino) && self.files.find(ino).is_none() && !self.opens.lock().is_close_deferred(ino)
    }

    /// Whether a file is idle once its deferred close is sent.
    pub(crate) fn can_be_idle(&self, ino: InodeId) -> bool {
        let is_clean = || self.files.find(ino).is_none_or(|file| file.try_lock().is_some_and(|it| it.is_clean()));
        let is_close_deferred = self.opens.lock().is_close_deferred(ino);
        self.is_idle(ino) || is_close_deferred && is_clean()
    }

    /// Whether a file's buffered data could be committed through the log. A flush in progress has already chosen the shard,
    /// and data that may have outlived its lease needs a replay.
    fn is_steady(&self, ino: InodeId) -> bool {
        let is_steady = |state: &FileState| {
            state.flushing.is_none() && !state.write_back_fails && state.replays_since_ms().is_none()
        };
        self.files.find(ino).is_none_or(|file| file.try_lock().is_some_and(|state| is_steady(&state)))
    }

    /// The directory whose delegation should be requested before `op`, if any.
    pub(super) fn wanted_directory(&self, op: &MutateOp) -> Option<InodeId> {
        // Any other rename runs on the shard, which ends the delegation again.
        if matches!(op, MutateOp::Rename { .. }) && !self.may_rename_locally(op) {
            return None;
        }
        self.delegations().is_wanted(op)
    }

    /// Whether a rename is likely to run locally once this client holds its inodes.
    fn may_rename_locally(&self, op: &MutateOp) -> bool {
        let MutateOp::Rename { parent, name, new_parent, how, expected, .. } = op else { return false };
        let Some(attr) = self.leases.expected(*parent, name).first().and_then(|ino| self.leases.attr(*ino)) else {
            return false;
        };
        let (ino, is_near) = (attr.ino, new_parent.shard() == parent.shard());
        let is_on_one_shard = is_near && ino.shard() == parent.shard();
        let may_span = self.cluster.level() >= Level::FIVE && *how != RenameHow::Exchange;
        if attr.kind == FileKind::Directory {
            let is_obtainable = is_small_directory(&attr) || self.delegations().has_directory(ino);
            return may_span && is_obtainable && expected.is_empty() && (is_on_one_shard || parent == new_parent);
        }
        let is_obtainable = self.delegations().has_file(ino) || self.can_be_idle(ino);
        is_obtainable && (is_on_one_shard || may_span && (is_near || expected.is_empty()))
    }

    /// Acquires the inodes that `op` changes, with those that are likely to follow. Returns whether to try `op` again.
    pub(super) async fn acquire_for(&self, cred: &Cred, op: &MutateOp) -> bool {
        let delegations = self.delegations();
        if !delegations.wanted {
            return false;
        }
        let is_directory = |ino: InodeId| self.leases.attr(ino).is_some_and(|attr| attr.kind == FileKind::Directory);
        if let Some(ino) = DelegatedTree::changes_attributes(op) {
            if is_directory(ino) {
                // Of a directory's extended attributes, a copy has only the ACLs.
                let is_in_inode = match op {
                    MutateOp::SetXattr { name, .. } | MutateOp::RemoveXattr { name, .. } => !name.starts_with(b"user."),
                    _ => true,
                };
                return is_in_inode && delegations.changes_many() && self.acquire_directory(cred, ino).await;
            }
            if delegations.changes_many() {
                self.acquire(ino, Purpose::Attributes).await;
            }
            return delegations.has_file(ino);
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
                let dirs = [*parent, *new_parent];
                if !dirs.iter().all(|dir| delegations.has_directory(*dir)) {
                    return false;
                }
                let (mut any, may_be_local) = (false, self.may_rename_locally(op));
                for (dir, name, is_source) in [(*parent, name, true), (*new_parent, new_name, false)] {
                    let Some(ino) = delegations.look(|mirrors| mirrors.find(dir, name)) else { continue };
                    let is_remote = ino.shard() != dir.shard();
                    any |= if (is_remote || is_directory(ino)) && !(is_source && may_be_local) {
                        return false;
                    } else if is_directory(ino) {
                        // The check for a cycle needs both paths, up to where they meet.
                        let above = delegations.look(|it| it.common_parent(dirs)).filter(|_| parent != new_parent);
                        if let Some(above) = above.filter(|above| above.shard() == dir.shard()) {
                            self.acquire_directory(cred, above).await;
                        }
                        self.acquire_directory(cred, ino).await
                    } else if is_remote || links(ino) > Some(1) {
                        self.acquire_by_number(ino).await
                    } else {
                        self.adopt(op).await
                    };
                }
                any
            }
            _ => false,
        }
    }

    /// Requests a delegation that `op` needs. A caller that moves files out of one directory will do so for its neighbours.
    pub(super) async fn request_for(&self, cred: &Cred, op: &MutateOp, dir: InodeId) {
        let is_source =
            matches!(op, MutateOp::Rename { new_parent, .. } if self.delegations().has_directory(*new_parent));
        if !(is_source && self.request_with_neighbours(cred, dir).await) {
            self.request_delegation(dir, cred).await;
        }
    }

    /// Returns whether a directory that is about to be changed or moved is delegated.
    async fn acquire_directory(&self, cred: &Cred, dir: InodeId) -> bool {
        self.request_with_neighbours(cred, dir).await;
        self.delegations().has_directory(dir)
    }

    /// Requests the delegation of a small directory, with those below and around it that are free. Returns whether it did.
    async fn request_with_neighbours(&self, cred: &Cred, dir: InodeId) -> bool {
        let fits =
            self.cluster.level() >= Level::FIVE && self.leases.attr(dir).is_some_and(|it| is_small_directory(&it));
        let Some(dirs) = fits.then(|| self.delegations().directories_around(dir)).flatten() else { return false };
        if self.leases.has_lease_capacity(AttrPrefetch::Likely) {
            self.request_subtrees(dirs, cred).await;
        }
        if !self.delegations().has_directory(dir) {
            self.request_delegation(dir, cred).await;
        }
        true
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
    async fn ask_for(&self, inodes: Vec<InodeId>, op: impl FnOnce(Vec<InodeId>) -> ReadOp) -> MetaAnswer {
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

    /// Acquires a file to link or unlink it. Returns whether it is in the mirror.
    async fn acquire_by_number(&self, ino: InodeId) -> bool {
        self.acquire(ino, Purpose::Links).await;
        self.delegations().has_file(ino)
    }

    /// Acquires a file whose data or size is about to change, if that follows another change closely. The caller must not hold
    /// the file's flush lock, which a revocation needs.
    pub(crate) async fn acquire_to_write(&self, ino: InodeId) {
        let delegations = self.delegations();
        if delegations.wanted && !delegations.find(|it| it.has_full_file(ino)) && delegations.changes_many() {
            Box::pin(self.acquire(ino, Purpose::Writing)).await;
        }
    }

    /// Gets the extents of a thin file, and of those around it. Returns the files of the reply.
    pub(crate) async fn acquire_to_read(&self, ino: InodeId) -> Vec<AcquiredFile> {
        if !self.delegations().find(|it| it.can_get_extents(ino)) {
            return Vec::new();
        }
        Box::pin(self.acquire(ino, Purpose::Reading)).await
    }

    /// Acquires a file and those with the numbers around it. Returns the files of the reply.
    async fn acquire(&self, ino: InodeId, purpose: Purpose) -> Vec<AcquiredFile> {
        let (delegations, with_extents) = (self.delegations(), purpose.needs_extents());
        let is_refused = |attr: Attr| attr.kind == FileKind::Directory || with_extents && attr.cold_bytes > 0;
        if self.cluster.level() < Level::FIVE || self.leases.attr(ino).is_some_and(is_refused) {
            return Vec::new();
        }
        // The wanted file may be open or dirty.
        let may_be_in_use = |other| other == ino && purpose != Purpose::Links && self.is_steady(ino);
        let _one_at_a_time = delegations.acquiring.lock().await;
        let has_capacity = self.leases.has_lease_capacity(AttrPrefetch::Likely);
        let may = |other| may_be_in_use(other) || (has_capacity || other == ino) && self.can_be_idle(other);
        // Another caller's batch may have brought it.
        let Some((map, inodes)) = self.cluster.known_map().zip(delegations.begin_files((ino, purpose), may)) else {
            return Vec::new();
        };
        let answer = self.ask_for(inodes, |inodes| ReadOp::Acquire { inodes, with_extents }).await;
        let reply = match &answer.reply {
            MetaReply::Acquired { now, files, over } => (*now, &files[..], &over[..]),
            _ => (Timestamp::default(), &[][..], &[][..]),
        };
        let of = ((self.fs, self.session.id()), map.shards.len() as u16);
        // No open or close may be half done. Do not wait for the turn: its holder may be waiting for this caller.
        let turn = self.opens.try_turn(ino);
        let is_between_calls = turn.is_some() && !self.opens.lock().is_close_deferred(ino);
        let is_open = is_between_calls && self.opens.is_open(ino);
        let can_enter = |other| self.is_idle(other) || is_between_calls && may_be_in_use(other);
        // Hold the lease lock, as above.
        let core = self.leases.lock();
        let now = self.leases.now();
        delegations.end_files(of, reply, (|other| core.may_take_over(other, &answer, now), can_enter, is_open));
        if let MetaReply::Acquired { files, .. } = answer.reply { files } else { Vec::new() }
    }
}
