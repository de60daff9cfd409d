//! The journal's files in the cluster, in the directory `journal` beside the lease.

use async_trait::async_trait;
use bytes::Bytes;
use forebay_client::ClientError;
use forebay_types::limits::INLINE_MAX;
use forebay_types::{Errno, InodeId};

use super::calls::Calls;
use super::{ForebayFs, ROOT};
use crate::fs::FsError;
use crate::journal::SegmentFiles;

const JOURNAL: &str = "journal";

impl ForebayFs {
    async fn in_journal<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        name: &str,
        work: impl FnOnce(Calls, InodeId) -> F,
    ) -> Result<T, FsError> {
        let lease =
            self.lease.get().ok_or(FsError::Unreachable { reason: "this stager is not the active one".into() })?;
        let work = |calls: Calls| async move {
            let dir = calls.fs.make_dir(&ROOT, lease.dir, JOURNAL.as_bytes(), 0o700).await?.ino;
            work(calls, dir).await
        };
        self.with(&format!("the stager's {JOURNAL}/{name}"), work).await
    }
}

#[async_trait]
impl SegmentFiles for ForebayFs {
    async fn list(&self) -> Result<Vec<String>, FsError> {
        let entries = self.in_journal("", |calls, dir| async move { calls.fs.list(&ROOT, dir).await }).await?;
        Ok(entries.iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned()).collect())
    }

    async fn read(&self, name: &str) -> Result<Bytes, FsError> {
        let read = |calls: Calls, dir| async move {
            let found = calls.fs.read_named(&ROOT, dir, name.as_bytes(), INLINE_MAX as u32).await?;
            Ok(found.ok_or(Errno::NoEntry)?)
        };
        self.in_journal(name, read).await
    }

    async fn create(&self, name: &str, bytes: Bytes) -> Result<(), FsError> {
        let create = |calls: Calls, dir| async move {
            if calls.create_small(dir, name, 0o600, bytes).await? { Ok(()) } else { Err(Errno::Exists.into()) }
        };
        self.in_journal(name, create).await
    }

    async fn remove(&self, name: &str) -> Result<(), FsError> {
        self.in_journal(name, |calls, dir| async move { calls.fs.unlink(&ROOT, dir, name.as_bytes()).await }).await
    }
}
