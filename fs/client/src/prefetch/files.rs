//! Open prefetch: sends the RPCs for the files that [`forebay_cache::OpenPrefetcher`] chooses.

use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{EntrySource, OpenPrefetchRequest};
use forebay_types::{Cred, FileKind, InodeId};
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaError, MetaReply, OpenedFile, ReadOp};
use tokio::time::timeout;

use super::{Prefetcher, is_small};
use crate::cluster::RetryBudget;
use crate::file::FileState;
use crate::leases::LeaseCopy;

/// Timeout of a prefetch.
const WAIT: Duration = Duration::from_secs(2);
/// How long an open waits for a prefetch in flight before it sends its own RPC.
const OPEN_WAIT: Duration = Duration::from_millis(250);

impl Prefetcher {
    /// Records a lookup result, because the application may open the file next.
    pub(crate) fn note_found(&self, dir: InodeId, name: &Bytes, (ino, kind): (InodeId, FileKind)) {
        if kind == FileKind::Regular {
            self.state.files.lock().found(dir, name, ino);
        }
    }

    /// Before a read-only open that needs an RPC, waits for a prefetch of the file's whole directory, if one is due.
    pub(crate) async fn before_open(&self, cred: &Cred, ino: InodeId) {
        let (files, leases) = (&self.state.files, &self.shards.leases);
        let dir = files.lock().directory_of(ino);
        let Some(dir) = dir.filter(|dir| {
            !leases.delegations.has_directory(*dir) && leases.attr(*dir).is_some_and(|attr| is_small(&attr))
        }) else {
            return;
        };
        let next = files.lock().opens_at_once(dir, cred);
        next.into_iter().for_each(|next| self.open_next(next));
        let opened = async {
            loop {
                // Subscribe before checking, so that no notification is missed.
                let ended = files.ended.notified();
                if !files.lock().is_opening(dir) {
                    return;
                }
                ended.await;
            }
        };
        let _ = timeout(OPEN_WAIT, opened).await;
    }

    /// Starts a prefetch in the background.
    pub(crate) fn open_next(&self, next: OpenPrefetchRequest) {
        let this = self.clone();
        tokio::spawn(async move {
            let mut next = Some(next);
            while let Some(now) = next {
                next = this.send_open_prefetch(now).await;
                this.state.files.ended.notify_waiters();
            }
        });
    }

    /// Sends a prefetch request and returns the next one, if any.
    async fn send_open_prefetch(&self, next: OpenPrefetchRequest) -> Option<OpenPrefetchRequest> {
        let (shard, opens, leases) = (next.dir.shard(), &self.shards.opens, &self.shards.leases);
        let known = opens.registrations(shard);
        opens.lock().begin_prefetch();
        let turn = leases.next_attempt();
        let OpenPrefetchRequest { ref cred, dir, ref after, limit, heard } = next;
        let op = ReadOp::OpenNext { dir, after: after.clone(), limit, turn, heard };
        let call = MetaCall::Read { fs: self.shards.fs, session: self.shards.session.id(), cred: cred.clone(), op };
        // No retries: with a repeated sequence number, the shard could not tell which reply the client received.
        let answer = self.shards.call_in(RetryBudget::once(WAIT), shard, call, None).await;
        let files = match answer {
            Ok(MetaAnswer { reply: MetaReply::Opened(files), grants, .. }) => {
                if let Some(grant) = grants.iter().find(|grant| grant.attr.ino == dir) {
                    let names = files.iter().map(|file| (&file.name, Some((file.attr.ino, FileKind::Regular))));
                    leases.learn_names(dir, grant.attr.version, names, EntrySource::Ahead);
                    self.state.files.lock().refund(&next, grant.attr.size);
                    if is_small(&grant.attr) || self.state.files.lock().is_sequel(shard) {
                        self.fetcher.fetch_small_files(files.iter().map(|file| &file.extents[..]));
                    }
                }
                if let Some(last) = files.last() {
                    self.state.files.lock().plan_sequel(&next, turn, files.len(), &last.name);
                }
                Some(files)
            }
            // Nothing was opened, because the directory or the starting entry is gone.
            Ok(MetaAnswer { reply: MetaReply::Error(MetaError::Posix(_)), .. }) => Some(Vec::new()),
            other => {
                tracing::debug!(%dir, ?other, "no reply to an open prefetch");
                None
            }
        };
        let has_reply = files.is_some();
        let inodes: Vec<InodeId> = files.iter().flatten().map(|file| file.attr.ino).collect();
        self.state.files.lock().received(turn, &inodes);
        let learn = |OpenedFile { attr, extents, class, .. }| {
            let reply = MetaReply::Extents { attr, extents, covered_to: u64::MAX, class };
            let lease = |state: &mut FileState| {
                leases.attr_through(attr.ino, &mut state.lease);
                state.lease
            };
            (attr.ino, self.fetcher.learn_extents_and(attr.ino, 0, reply, lease).unwrap_or_default())
        };
        let files = files.into_iter().flatten().map(learn).collect();
        self.defer_closes(files, known).await;
        self.state.files.lock().ended(&next, turn, has_reply)
    }

    /// Records prefetched files as deferred closes, or closes them on the shard. `known` is the shard's registration
    /// count from before the prefetch.
    async fn defer_closes(&self, files: Vec<(InodeId, LeaseCopy)>, known: u64) {
        let (opens, leases) = (&self.shards.opens, &self.shards.leases);
        let files = Vec::from_iter(
            files.into_iter().map(|(ino, mut lease)| (ino, self.shards.may_defer_close_by(ino, &mut lease))),
        );
        let (refused, turn) = {
            let mut core = opens.lock();
            // A registration since the prefetch began covers none of these opens. A later one will see them as deferred
            // closes.
            let is_known = |ino: InodeId| opens.registrations(ino.shard()) == known;
            let refused =
                core.end_prefetch(files.into_iter().map(|(ino, may)| (ino, may && is_known(ino))), leases.now());
            opens.note_deferred_close(&core);
            // Take the sequence number under the lock, so that it precedes any later open.
            (refused, leases.next_attempt())
        };
        refused.iter().for_each(|ino| self.shards.files.forget(*ino));
        self.shards.clone().report_closed(refused, turn).await;
    }
}
