//! Files that are opened before anybody asks for them: the core ([`OpenAhead`]) says which, here their shards are asked.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{Learned, Next, OpenAhead};
use forebay_types::{FileKind, InodeId};
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaError, MetaReply, OpenedFile, ReadOp};

use crate::cluster::Attempts;
use crate::filesystem::Filesystem;

/// Longest wait for files that nobody has asked for.
const WAIT: Duration = Duration::from_secs(2);

/// The core, for all tasks.
#[derive(Default)]
pub(crate) struct Ahead(Mutex<OpenAhead>);

impl Ahead {
    pub fn lock(&self) -> MutexGuard<'_, OpenAhead> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Filesystem {
    /// Somebody has looked for a name, who may open what has it.
    pub(crate) fn note_found(&self, dir: InodeId, name: &Bytes, (ino, kind): (InodeId, FileKind)) {
        if kind == FileKind::Regular {
            self.ahead.lock().found(dir, name, ino);
        }
    }

    /// Has files opened that are likely to be asked for next. Nobody waits for that.
    pub(crate) fn open_next(&self, next: Next) {
        let this = self.clone();
        tokio::spawn(async move {
            let mut next = Some(next);
            while let Some(now) = next {
                next = this.ask_to_open(now).await;
            }
        });
    }

    /// Asks a shard to open files; what it is to open after that.
    async fn ask_to_open(&self, next: Next) -> Option<Next> {
        let (shard, opens, leases) = (next.dir.shard(), &self.shards.opens, &self.shards.leases);
        let known = opens.introductions(shard);
        opens.lock().begin_ahead();
        let turn = leases.next_attempt();
        let Next { ref cred, dir, ref after, limit, heard } = next;
        let op = ReadOp::OpenNext { dir, after: after.clone(), limit, turn, heard };
        let call = MetaCall::Read { fs: self.id(), session: self.session(), cred: cred.clone(), op };
        // Once: asked again in the same turn, the shard could not tell which answer was heard.
        let answer = self.shards.call_in(Attempts::once(WAIT), shard, call, None).await;
        let files = match answer {
            Ok(MetaAnswer { reply: MetaReply::Opened(files), grants, .. }) => {
                if let Some(grant) = grants.iter().find(|grant| grant.attr.ino == dir) {
                    let names = files.iter().map(|file| (&file.name, Some((file.attr.ino, FileKind::Regular))));
                    leases.learn_names(dir, grant.attr.version, names, Learned::Ahead);
                }
                Some(files)
            }
            // Nothing was opened, as the directory is gone, or the name.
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

    /// Files that their shard takes for open rest from now on, or it hears that they are closed. `known`: how often the session had
    /// introduced itself to the shard's leaders before.
    async fn let_rest(&self, files: impl Iterator<Item = InodeId>, known: u64) {
        let (opens, leases) = (&self.shards.opens, &self.shards.leases);
        let files: Vec<(InodeId, bool)> = files.map(|ino| (ino, self.may_rest(ino))).collect();
        let (refused, turn) = {
            let mut core = opens.lock();
            // A new leader has heard of none of them, or hears of what rests by now.
            let is_known = |ino: InodeId| opens.introductions(ino.shard()) == known;
            let refused = core.end_ahead(files.into_iter().map(|(ino, may)| (ino, may && is_known(ino))), leases.now());
            // Before anybody opens them.
            (refused, leases.next_attempt())
        };
        self.note_rest();
        refused.iter().for_each(|ino| self.files.forget(*ino));
        self.shards.clone().tell_closed(refused, turn).await;
    }
}
