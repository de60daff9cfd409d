//! Combines the file creations that an import has in flight, so that many share one log entry.
//!
//! This is only a fast path. If a batch fails, each caller creates its file alone and gets its own error.

use std::collections::VecDeque;
use std::sync::Mutex;

use bytes::Bytes;
use forebay_types::{InodeId, limits};
use forebay_wire::meta::{NewContent, NewFile};
use tokio::sync::oneshot;

use super::lock;
use super::task::Work;

/// The files that wait for the next batch.
#[derive(Default)]
pub(crate) struct Creates {
    waiting: Mutex<VecDeque<(NewFile, oneshot::Sender<bool>)>>,
    /// Held by the caller that commits a batch.
    committing: tokio::sync::Mutex<()>,
}

impl Creates {
    /// Creates a regular file together with others. Returns false if it was not created, as when the name exists.
    pub async fn create(&self, work: &Work, parent: InodeId, name: &[u8], mode: u16, content: NewContent) -> bool {
        let (sender, mut created) = oneshot::channel();
        lock(&self.waiting).push_back((NewFile { parent, name: Bytes::copy_from_slice(name), mode, content }, sender));
        // Lets the other files that are ready join the batch.
        tokio::task::yield_now().await;
        let _committing = self.committing.lock().await;
        loop {
            match created.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => self.commit(work).await,
                created => return created.unwrap_or(false),
            }
        }
    }

    async fn commit(&self, work: &Work) {
        let (files, senders): (Vec<_>, Vec<_>) = {
            let mut waiting = lock(&self.waiting);
            let count = waiting.len().min(limits::FILES_PER_COMMIT);
            waiting.drain(..count).unzip()
        };
        let Ok(fs) = work.filesystem().await else { return };
        for (sender, created) in senders.into_iter().zip(fs.mover().import_all(files).await) {
            // Fails only if the caller was cancelled.
            let _ = sender.send(created);
        }
    }
}
