//! Open files, deferred closes and open prefetch. Models `client`'s `opens.rs` and `open_prefetch.rs`, and `open` and
//! `release` in its `namespace.rs`.

use std::collections::BTreeMap;

use forebay_cache::{CloseOutcome, EntrySource, OpenPrefetchRequest};
use forebay_types::{Attr, Cred, FileKind, InodeId, ShardId};
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaError, MetaReply, MutateOp, OpenedFile, ReadOp};

use super::tasks::{Flow, TaskStep};
use super::{Client, REGISTRATION_GRACE_NS, Requester};
use crate::check::Rule;
use crate::event::Step;
use crate::faults::InjectedBug;
use crate::host::FS;

/// Timeout of an open prefetch.
const NEXT_WAIT_NS: u64 = 2_000_000_000;

impl Client {
    /// Opens an inode. Returns its attributes if no shard call is needed.
    pub(super) fn open(&mut self, ino: InodeId, write: bool, step: &mut Step<'_>) -> Option<Attr> {
        let is_known = self.opens.open(ino, write);
        let attr = self.named_here(ino, step).filter(|_| is_known)?;
        self.shard_knows_open(ino, step);
        if let Some(sequel) = self.ahead.used(ino) {
            self.begin_job([TaskStep::OpenNext(sequel)], step);
        }
        Some(attr)
    }

    /// A program closes an inode.
    pub(super) fn close(&mut self, ino: InodeId, step: &Step<'_>) -> CloseOutcome {
        let rest_from = self.named_here(ino, step).map(|_| self.now(step));
        self.end_open(ino, rest_from)
    }

    /// Drops one open of an inode. `rest_from` is the current time if the close may be deferred.
    pub(super) fn end_open(&mut self, ino: InodeId, rest_from: Option<u64>) -> CloseOutcome {
        let closed = self.opens.close(ino, rest_from);
        if closed != CloseOutcome::StaysOpen {
            self.open_since.remove(&ino);
        }
        closed
    }

    /// Attributes of a file that is known to have a name, and is not delegated.
    fn named_here(&self, ino: InodeId, step: &Step<'_>) -> Option<Attr> {
        if self.delegation_cache.attr(ino).is_some() || self.delegation_cache.is_gone(ino) {
            return None;
        }
        let attr = self.cache.attr(ino, self.now(step))?;
        (attr.kind == FileKind::Regular && attr.nlink > 0).then_some(*attr)
    }

    /// Whether a program has an inode open.
    pub fn has_open(&self, ino: InodeId) -> bool {
        self.opens.is_open(ino)
    }

    /// Notes that the shard knows an inode to be open.
    pub(super) fn shard_knows_open(&mut self, ino: InodeId, step: &Step<'_>) {
        if self.opens.is_open(ino) {
            self.open_since.entry(ino).or_insert(step.now);
        }
    }

    /// Checks that an inode reported missing was not protected by an open.
    pub(super) fn missing(&self, ino: InodeId, start: u64, step: &mut Step<'_>) {
        let open = self.open_since.get(&ino).is_some_and(|since| *since <= start);
        let known = self.known_at.get(&ino.shard()).is_some_and(|at| step.now < at + REGISTRATION_GRACE_NS);
        if open && known && !step.ended.contains(&self.session) {
            let detail = format!("{ino} is open at client {} and not there at {}", self.id, step.now);
            step.watch.violated(Rule::OpenFilesStay, detail);
        }
    }

    /// Sends the deferred closes of these inodes in the background.
    pub(super) fn end_rests(&mut self, inodes: impl IntoIterator<Item = InodeId>, step: &mut Step<'_>) {
        let ended: Vec<InodeId> = inodes.into_iter().filter(|ino| self.opens.end_deferred_close(*ino)).collect();
        self.tell_closed(ended, step);
    }

    /// Sends the deferred closes that are too old or too many.
    pub(super) fn flush_expired_closes(&mut self, step: &mut Step<'_>) {
        let now = self.now(step);
        let ended = self.opens.flush_expired_closes(now);
        self.tell_closed(ended, step);
        if let Some(unheard) = self.ahead.unheard() {
            self.begin_job([TaskStep::OpenNext(unheard)], step);
        }
    }

    /// Asks a shard to open the files that programs are likely to open next.
    pub(super) fn open_next(&mut self, requester: Requester, next: OpenPrefetchRequest, step: &mut Step<'_>) -> Flow {
        let (shard, turn) = (next.dir.shard(), self.number());
        let known = self.registered.get(&shard).copied().unwrap_or(0);
        self.opens.begin_prefetch();
        let OpenPrefetchRequest { ref cred, dir, ref after, limit, heard } = next;
        let op = ReadOp::OpenNext { dir, after: after.clone(), limit, turn, heard };
        let call = MetaCall::Read { fs: FS, session: self.session, cred: cred.clone(), op };
        self.first(requester, [TaskStep::OpenedNext(next, turn, known)]);
        let flow = self.call_for_task(requester, shard, call, NEXT_WAIT_NS, step);
        self.only_once(requester);
        flow
    }

    /// Handles an open prefetch's reply or timeout.
    pub(super) fn opened_next(
        &mut self,
        requester: Requester,
        next: &OpenPrefetchRequest,
        (turn, known): (u64, u64),
        step: &mut Step<'_>,
    ) {
        let files: Option<Vec<InodeId>> = match self.task(requester).and_then(|task| task.got.take()) {
            Some(MetaAnswer { reply: MetaReply::Opened(files), grants, .. }) => {
                let version = grants.iter().find(|grant| grant.attr.ino == next.dir).map(|grant| grant.attr.version);
                for OpenedFile { name, attr, .. } in files.iter().filter(|_| version.is_some()) {
                    self.learn_name(
                        next.dir,
                        version.unwrap_or(0),
                        name,
                        Some((attr.ino, FileKind::Regular)),
                        EntrySource::Ahead,
                    );
                }
                if let Some(last) = files.last().filter(|_| step.faults.prefetching) {
                    self.ahead.plan_sequel(next, turn, files.len(), &last.name);
                }
                Some(files.iter().map(|file| file.attr.ino).collect())
            }
            Some(MetaAnswer { reply: MetaReply::Error(MetaError::Posix(_)), .. }) => Some(Vec::new()),
            _ => None,
        };
        self.ahead.received(turn, files.as_deref().unwrap_or_default());
        let is_known = self.registered.get(&next.dir.shard()).copied().unwrap_or(0) == known;
        let may_rest = |ino: &InodeId| (*ino, is_known && self.named_here(*ino, step).is_some());
        let opened: Vec<(InodeId, bool)> = files.iter().flatten().map(may_rest).collect();
        let refused = self.opens.end_prefetch(opened, self.now(step));
        self.tell_closed(refused, step);
        let next = self.ahead.ended(next, turn, files.is_some());
        self.first(requester, next.map(TaskStep::OpenNext));
    }

    pub(super) fn tell_closed(&mut self, ended: Vec<InodeId>, step: &mut Step<'_>) {
        if step.bug == Some(InjectedBug::UntoldCloses) {
            return;
        }
        let turn = self.number();
        let mut by_shard = BTreeMap::<ShardId, Vec<InodeId>>::new();
        ended.into_iter().for_each(|ino| by_shard.entry(ino.shard()).or_default().push(ino));
        for (shard, inodes) in by_shard {
            self.begin_job([TaskStep::TellClosed(shard, inodes, turn)], step);
        }
    }

    /// Sends the deferred close of a file before a mutation removes its name.
    pub(super) fn end_rest_behind(&mut self, op: &MutateOp, step: &Step<'_>) -> Option<TaskStep> {
        let (MutateOp::Unlink { parent, name } | MutateOp::Rename { new_parent: parent, new_name: name, .. }) = op
        else {
            return None;
        };
        if self.delegation_cache.has_directory(*parent) {
            return None;
        }
        let (ino, _) = self.cache.name(*parent, name, self.now(step))??;
        self.opens.end_deferred_close(ino).then(|| TaskStep::TellClosed(ino.shard(), vec![ino], self.number()))
    }

    pub(super) fn closed_call(&self, inodes: Vec<InodeId>, turn: u64) -> MetaCall {
        MetaCall::Read { fs: FS, session: self.session, cred: Cred::ROOT, op: ReadOp::CloseAll { inodes, turn } }
    }
}
