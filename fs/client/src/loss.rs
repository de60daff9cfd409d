//! Reports acknowledged work that the client has had to drop.
//!
//! A write-back that fails is no loss: its data stays dirty, and the next flush tries again. Without a listener, a loss
//! is the error of the next flush of that file, or of the next sync of names.

use std::sync::{Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId, ShardId};
use forebay_wire::cluster::ClusterRequest;
use forebay_wire::meta::{MutateOp, ReplayedOp};
use forebay_wire::xattr;

use crate::file::FileState;
use crate::journal::{Entry, Recorder, Subject};
use crate::shard::Shards;
use crate::{ClientError, Filesystem};

/// Work that an application saw succeed, and that will not be stored.
#[derive(Clone, Debug)]
pub struct Loss {
    /// The inode that was written, changed, created or renamed.
    pub ino: Option<InodeId>,
    /// The directory entry that was created or removed.
    pub entry: Option<(InodeId, Bytes)>,
    /// Whether the file's contents lack something now.
    pub is_data: bool,
    /// The user who did the work, if that is known.
    pub uid: Option<u32>,
    pub error: ClientError,
}

impl Loss {
    /// The credentials that mark its file as incomplete. With those for an outage, the shard refuses the mark if another
    /// node has emptied the file since: the lost bytes would be gone anyway.
    pub fn marker(&self) -> Cred {
        let is_outage = matches!(self.error, ClientError::LeaseLost { .. } | ClientError::DelegationLost { .. });
        if is_outage { forebay_meta::RETURNING } else { Cred::ROOT }
    }
}

type Listener = Box<dyn Fn(Loss) + Send + Sync>;

#[derive(Default)]
pub(crate) struct Losses {
    listener: OnceLock<Listener>,
    /// The cause of the listener's last loss, for a sync of the whole filesystem.
    latest: Mutex<Option<ClientError>>,
    pub recorder: OnceLock<Recorder>,
}

impl Losses {
    pub fn has_listener(&self) -> bool {
        self.listener.get().is_some()
    }

    /// Fails if the listener has got a loss since the last call.
    pub fn take_latest(&self) -> Result<(), ClientError> {
        self.replace_latest(None).map_or(Ok(()), Err)
    }

    pub fn latest(&self) -> Option<ClientError> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn replace_latest(&self, error: Option<ClientError>) -> Option<ClientError> {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(recorder) = self.recorder.get() {
            recorder.set(Subject::Loss, || error.as_ref().map(|error| Entry::Loss(error.errno())));
        }
        std::mem::replace(&mut latest, error)
    }

    fn report(&self, loss: Loss) {
        if let Some(listener) = self.listener.get() {
            self.replace_latest(Some(loss.error.clone()));
            listener(loss);
        }
    }

    /// Reports lost data of a file. It takes the locked state, so that no flush finds the file clean and without error.
    pub fn report_data(&self, ino: InodeId, state: &mut FileState, error: ClientError) {
        state.error = (!self.has_listener()).then(|| error.clone());
        let uid = state.touch.and(state.flushing_touch).authors.only().map(|author| author.uid);
        self.report(Loss { ino: Some(ino), entry: None, is_data: true, uid, error });
    }
}

/// The file whose contents a logged operation changes.
pub(crate) fn changed_file(op: &MutateOp) -> Option<InodeId> {
    match op {
        MutateOp::Commit { ino, .. } | MutateOp::Reserve { ino, keep_size: false, .. } => Some(*ino),
        MutateOp::SetAttr { ino, set } => set.size.map(|_| *ino),
        _ => None,
    }
}

impl Shards {
    /// Reports all operations that a shard has not acknowledged, before they are dropped.
    pub(crate) fn report_unacknowledged(&self, shard: ShardId, cause: Option<ClientError>) {
        self.report_operations(self.leases.delegations.look(|mirrors| mirrors.unacknowledged(shard)), cause);
    }

    /// Reports lost operations, and returns their number. Access times do not count.
    pub(crate) fn report_operations(&self, mut ops: Vec<ReplayedOp>, cause: Option<ClientError>) -> u64 {
        ops.retain(|it| !matches!(it.logged.op, MutateOp::Accessed { .. }));
        let count = ops.len() as u64;
        let error = cause.unwrap_or(ClientError::DelegationLost { ops: count });
        for ReplayedOp { logged, named, .. } in ops {
            let is_data = changed_file(&logged.op).is_some();
            let entry = match &logged.op {
                MutateOp::Create { parent, name, .. }
                | MutateOp::Mkdir { parent, name, .. }
                | MutateOp::Link { parent, name, .. } => Some((*parent, name.clone())),
                op => op.victim().map(|(dir, name)| (dir, Bytes::copy_from_slice(name))),
            };
            let ino = if entry.is_some() { logged.ino.or(named.moved) } else { logged.op.inodes().first().copied() };
            // Data is changed with root's credentials, because the open has checked the permission.
            let uid = (!is_data).then_some(logged.cred.uid);
            self.files.losses.report(Loss { ino, entry, is_data, uid, error: error.clone() });
        }
        count
    }
}

impl Filesystem {
    /// From now on, `listener` gets every loss, and flushes of single files no longer report them. It must not block, or
    /// call this filesystem. Only the first call has an effect.
    pub fn on_loss(&self, listener: impl Fn(Loss) + Send + Sync + 'static) {
        let _ = self.files.losses.listener.set(Box::new(listener));
    }

    /// Records in the cluster's event log that this client has lost what `text` describes.
    pub async fn record_loss(&self, text: String) -> Result<(), ClientError> {
        let request =
            ClusterRequest::ReportLoss { id: crate::admin::task::random_id()?, session: self.session(), text };
        self.cluster().ask(&request).await.map(drop)
    }

    /// The directory in which a file was created, or the parent of a directory.
    pub async fn origin_of(&self, ino: InodeId) -> Result<InodeId, ClientError> {
        Ok(self.shards.charge(ino, ByteRange::new(0, 0)).await?.parent)
    }

    /// Whether a file is marked as having lost acknowledged writes. Most files need no request.
    pub async fn is_incomplete(&self, attr: &Attr) -> Result<bool, ClientError> {
        if !attr.xattrs || attr.kind != FileKind::Regular {
            return Ok(false);
        }
        match self.getxattr(&Cred::ROOT, attr.ino, xattr::INCOMPLETE.as_bytes()).await {
            Err(ClientError::Posix(Errno::NoData)) => Ok(false),
            found => found.map(|_| true),
        }
    }
}
