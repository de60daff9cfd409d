//! Runs each request once, although the kernel resends those that a killed daemon has not answered.
//!
//! Most requests can simply run again. The others run as a [`forebay_client::Request`], and the guard tells the successor
//! which of them have taken effect. A handle is made from the id of its OPEN, so a resent one finds it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use forebay_client::ClientError;
use forebay_direct::Record;
use forebay_fuse::Context;
use forebay_types::{Attr, Errno, InodeId};
use rustc_hash::FxHashMap;

use crate::fuse::kernel::lock;
use crate::fuse::{Ops, Outcome};
use crate::takeover::{Note, notes};

/// Resent requests come before all others, but nothing marks the last of them.
const KEPT_FOR: Duration = Duration::from_secs(600);

type ByRequest = FxHashMap<u64, Option<InodeId>>;

/// The requests that earlier daemons have run, each with the inode that it has created.
#[derive(Default)]
pub(super) struct Completed(Arc<Mutex<(ByRequest, Option<Record>)>>);

impl Completed {
    pub fn restore(&self, requests: Vec<(u64, Option<InodeId>)>) {
        let (record, all) = (notes::keep(|| Note::Completed(requests.clone())), self.0.clone());
        *lock(&all) = (requests.into_iter().collect(), record);
        tokio::spawn(async move {
            // The kernel does not say when it has resent its last request.
            tokio::time::sleep(KEPT_FOR).await;
            *lock(&all) = Default::default();
        });
    }

    fn of(&self, at: &Context) -> Option<Option<InodeId>> {
        at.is_resent().then(|| lock(&self.0).0.get(&at.unique()).copied()).flatten()
    }
}

impl Ops {
    /// Whether an earlier daemon has run this request.
    pub(super) fn is_completed(&self, at: &Context) -> bool {
        self.completed.of(at).is_some()
    }

    /// The attributes of the inode that an earlier daemon has created for this request, unless that is gone again.
    pub(super) async fn created_earlier(&self, at: &Context) -> Outcome<Option<Attr>> {
        let Some(ino) = self.completed.of(at).flatten() else { return Ok(None) };
        match Box::pin(self.fs.getattr(ino)).await {
            Err(ClientError::Posix(Errno::NoEntry)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Runs a request's change on behalf of its caller, and so that a successor can tell whether it has taken effect.
    pub(super) async fn recorded<F: Future>(&self, at: &Context, call: F) -> F::Output {
        let call = self.on_behalf_of(at.caller().pid, call);
        if !notes::are_kept() {
            return call.await;
        }
        let request = self.fs.begin_request(at.unique());
        at.hold(request.clone());
        request.run(call).await
    }

    /// Runs a call without a result, unless it has run. Pass it pinned, to keep this future small.
    pub(super) async fn once(&self, at: &Context, call: impl Future<Output = Outcome<()>> + Unpin) -> Outcome<()> {
        if self.is_completed(at) { Ok(()) } else { self.recorded(at, call).await }
    }

    /// [`Self::once`] for a call that changes `ino` and returns its attributes.
    pub(super) async fn change_once(
        &self,
        at: &Context,
        ino: InodeId,
        call: impl Future<Output = Outcome<Attr>> + Unpin,
    ) -> Outcome<Attr> {
        if self.is_completed(at) { Box::pin(self.fs.getattr(ino)).await } else { self.recorded(at, call).await }
    }

    /// [`Self::once`] for a call that creates an inode.
    pub(super) async fn create_once(
        &self,
        at: &Context,
        call: impl Future<Output = Outcome<Attr>> + Unpin,
    ) -> Outcome<Attr> {
        match self.created_earlier(at).await? {
            Some(attr) => Ok(attr),
            None => self.recorded(at, call).await,
        }
    }

    /// [`Self::create_once`] for a call that also opens the file, as `handle`.
    pub(super) async fn create_open_once(
        &self,
        at: &Context,
        handle: forebay_fuse::abi::Handle,
        call: impl Future<Output = Outcome<Attr>> + Unpin,
    ) -> Outcome<Attr> {
        if let Some(ino) = at.is_resent().then(|| self.open_files.file_of(handle)).flatten() {
            return Box::pin(self.fs.getattr(ino)).await;
        }
        let Some(attr) = self.created_earlier(at).await? else { return self.recorded(at, call).await };
        // Its creator may use it whatever its mode.
        Box::pin(self.fs.open(&forebay_types::Cred::ROOT, attr.ino, true, true)).await.map(|()| attr)
    }
}
