//! Read-write opens that their shards know only as read-only ([`forebay_cache::Opens`]).
//!
//! A shard must know of a writer, because that may change the file whatever its mode has become, and because a checkpoint
//! takes no file that is being written. So the client announces it before its first change. A store to a mapping is not
//! seen here, so it also announces any that stays open.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use forebay_types::{Cred, InodeId, Timestamp};
use forebay_wire::meta::{MutateOp, ReadOp};
use futures::FutureExt;
use tokio::sync::Notify;

use crate::shard::Shards;
use crate::{ClientError, Filesystem};

/// How long a writer stays silent without a change, at most.
const SILENT_FOR: Duration = Duration::from_millis(250);

/// Signals about the silent writers in the open file table.
#[derive(Default)]
pub(crate) struct SilentWriters {
    /// False while there are none, so that a write takes no lock.
    may_exist: AtomicBool,
    opened: Notify,
}

impl Shards {
    /// Reports a file's silent writer to its shard, if it has one.
    pub(crate) async fn announce_writer(&self, ino: InodeId) -> Result<(), ClientError> {
        if !self.opens.silent_writers.may_exist.load(Ordering::SeqCst) {
            return Ok(());
        }
        // Take the sequence number under the lock, so that it precedes the close.
        let Some(turn) = self.opens.lock().begin_announcing(ino).then(|| self.leases.next_attempt()) else {
            return Ok(());
        };
        // Its permission was checked at the open.
        self.read(ino.shard(), &Cred::ROOT, ReadOp::Open { ino, read: false, write: true, turn }).boxed().await?;
        self.opens.lock().announced(ino);
        Ok(())
    }

    /// [`Self::announce_writer`] before a mutation that a write open permits.
    pub(crate) async fn announce_writer_for(&self, op: &MutateOp) -> Result<(), ClientError> {
        match written_by(op) {
            Some(ino) => self.announce_writer(ino).await,
            None => Ok(()),
        }
    }

    /// Whether the caller must go on to [`Self::announce_writer_for`].
    pub(crate) fn begin_announcing_for(&self, op: &MutateOp) -> bool {
        self.opens.silent_writers.may_exist.load(Ordering::SeqCst)
            && written_by(op).is_some_and(|ino| self.opens.lock().begin_announcing(ino))
    }
}

/// The file whose write open permits a mutation.
fn written_by(op: &MutateOp) -> Option<InodeId> {
    match op {
        MutateOp::SetAttr { ino, .. }
        | MutateOp::Fallocate { ino, .. }
        | MutateOp::Reserve { ino, .. }
        | MutateOp::CopyRange { to: ino, .. } => Some(*ino),
        MutateOp::Share(shared) => Some(shared.ino),
        _ => None,
    }
}

impl Filesystem {
    /// Whether a read-write open should be silent. Only the shard refuses a sealed file, or checks a library's caller.
    /// It must also know the writers of a program.
    pub(super) fn may_open_silently(&self, cred: &Cred, ino: InodeId) -> bool {
        let expects_no_change = self.shards.opens.lock().expects_no_change();
        expects_no_change
            && self.shards.leases.may_skip_search_check(cred)
            && self.shards.may_defer_close(ino)
            && self.shards.leases.attr(ino).is_some_and(|attr| !attr.sealed && attr.mode & 0o111 == 0)
    }

    pub(super) fn opened_to_update(&self, ino: InodeId, is_silent: bool) {
        let (mtime, opens) = (self.seen(ino).map(|attr| attr.mtime), &self.shards.opens);
        let mut table = opens.lock();
        table.opened_to_update(ino, mtime, is_silent);
        if is_silent {
            opens.silent_writers.may_exist.store(true, Ordering::SeqCst);
            opens.silent_writers.opened.notify_one();
        }
    }

    /// At a release, records whether a read-write open has changed the file.
    pub(super) fn note_update(&self, ino: InodeId, opened: Timestamp) {
        let is_changed = self.seen(ino).is_none_or(|attr| attr.mtime != opened);
        self.shards.opens.lock().note_update(is_changed);
    }

    /// Background task that announces the silent writers which stay open.
    pub(crate) async fn announce_silent_writers(self) {
        let opens = &self.shards.opens;
        loop {
            opens.silent_writers.opened.notified().await;
            tokio::time::sleep(SILENT_FOR).await;
            let silent: Vec<InodeId> = {
                let table = opens.lock();
                opens.silent_writers.may_exist.store(table.silent().len() > 0, Ordering::SeqCst);
                table.silent().collect()
            };
            for ino in silent {
                let shards = self.shards.clone();
                // After a failure, its next change or registration announces it.
                tokio::spawn(async move { shards.announce_writer(ino).await });
            }
        }
    }
}
