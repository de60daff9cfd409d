//! Open prefetch: sends the RPCs for the files that [`OpenAhead`] chooses.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{Learned, Next, OpenAhead};
use forebay_types::{FileKind, InodeId};
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaError, MetaReply, OpenedFile, ReadOp};

use crate::cluster::Attempts;
use crate::filesystem::Filesystem;

/// Timeout of a prefetch.
const WAIT: Duration = Duration::from_secs(2);

/// The open prefetch state, shared between tasks.
#[derive(Default)]
pub(crate) struct Ahead(Mutex<OpenAhead>);

impl Ahead {
    pub fn lock(&self) -> MutexGuard<'_, OpenAhead> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Filesystem {
    /// Records a lookup result, because the application may open the file next.
    pub(crate) fn note_found(&self, dir: InodeId, name: &Bytes, (ino, kind): (InodeId, FileKind)) {
        if kind == FileKind::Regular {
            self.ahead.lock().found(dir, name, ino);
        }
    }

    /// Starts a prefetch in the background.
    pub(crate) fn open_next(&self, next: Next) {
        let this = self.clone();
        tokio::spawn(async move {
            let mut next = Some(next);
            while let Some(now) = next {
                next = this.ask_to_open(now).await;
            }
        });
    }

    /// Sends a prefetch request and returns the next one, if any.
    async fn ask_to_open(&self, next: Next) -> Option<Next> {
        let (shard, opens, leases) = (next.dir.shard(), &self.shards.opens, &self.shards.leases);
        let known = opens.introductions(shard);
        opens.lock().begin_ahead();
        let turn = leases.next_attempt();
        let Next { ref cred, dir, ref after, limit, heard } = next;
        let op = ReadOp::OpenNext { dir, after: after.clone(), limit, turn, heard };
        let call = MetaCall::Read { fs: self.id(), session: self.session(), cred: cred.clone(), op };
        // No retries: with a repeated sequence number, the shard could not tell which reply the client received.
        let answer = self.shards.call_in(Attempts::once(WAIT), shard, call, None).await;
        let files = match answer {
            Ok(MetaAnswer { reply: MetaReply::Opened(files), grants, .. }) => {
                if let Some(grant) = grants.iter().find(|grant| grant.attr.ino == dir) {
                    let names = files.iter().map(|file| (&file.name, Some((file.attr.ino, FileKind::Regular))));
                    leases.learn_names(dir, grant.attr.version, names, Learned::Ahead);
                }
                Some(files)
            }
            // Nothing was opened, because the directory or the starting entry is gone.
            Ok(MetaAnswer { reply: MetaReply::Error(MetaError::Posix(_)), .. }) => Some(Vec::new()),
            other => {
                tracing::debug!(%dir, ?other, "not heard which files were opened ahead");
                None
            }
        };
        let inodes = files.as_ref().map(|files| files.iter().map(|file| file.attr.ino).collect::<Vec<_>>());
        for OpenedFile { attr, extents, class, .. } in files.into_iter().flatten() {
            self.learn_extents(attr.ino, 0, MetaReply::Extents { attr, extents, covered_to: u64::MAX, class });
        }
        self.let_rest(inodes.iter().flatten().copied(), known).await;
        self.ahead.lock().ended(&next, turn, inodes.as_deref())
    }

    /// Records prefetched files as deferred closes, or closes them on the shard. `known` is the shard's registration
    /// count from before the prefetch.
    async fn let_rest(&self, files: impl Iterator<Item = InodeId>, known: u64) {
        let (opens, leases) = (&self.shards.opens, &self.shards.leases);
        let files: Vec<(InodeId, bool)> = files.map(|ino| (ino, self.may_rest(ino))).collect();
        let (refused, turn) = {
            let mut core = opens.lock();
            // A registration since the prefetch began covers none of these opens. A later one will see them as deferred
            // closes.
            let is_known = |ino: InodeId| opens.introductions(ino.shard()) == known;
            let refused = core.end_ahead(files.into_iter().map(|(ino, may)| (ino, may && is_known(ino))), leases.now());
            // Take the sequence number under the lock, so that it precedes any later open.
            (refused, leases.next_attempt())
        };
        self.note_rest();
        refused.iter().for_each(|ino| self.files.forget(*ino));
        self.shards.clone().tell_closed(refused, turn).await;
    }
}
