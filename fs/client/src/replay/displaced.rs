//! Finishes the replay of new files that could not get their names.
//!
//! The shard has kept each of them: beside its name if another node has taken that, and otherwise without a name, because
//! its directory was removed or split. The rest involves other shards and other nodes' leases, so it runs here as ordinary
//! operations. A file that was only appended to joins the file that has its name, as if that had been there first.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use forebay_direct::Record;
use forebay_meta::conflict_name;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, limits};
use forebay_wire::meta::{LoggedOp, MetaError, MutateOp, Named, NewNode, RenameHow, ReplayedOp};
use tokio::sync::Notify;

use super::APPENDER;
use crate::admin::fsck::lost_and_found;
use crate::journal::Entry;
use crate::shard::Shards;
use crate::{ClientError, Filesystem, Writer};

/// The largest file that joins another one. It is appended in one piece.
const JOINED_MAX_BYTES: u64 = limits::UNHEARD_BYTES;

#[derive(Clone)]
struct DisplacedFile {
    ino: InodeId,
    create: ReplayedOp,
    /// Its directory and name at the end of the log; `None` if the log removes it.
    entry: Option<(InodeId, Bytes)>,
    is_only_appended: bool,
    _record: Option<Arc<Record>>,
}

/// The files that wait for [`finish`], each of which is held open.
#[derive(Default)]
pub(crate) struct DisplacedFiles {
    waiting: Mutex<VecDeque<DisplacedFile>>,
    finishing: tokio::sync::Mutex<()>,
    added: Notify,
    /// How many have ended without their names since [`Self::take_error`].
    misplaced: AtomicU64,
}

impl DisplacedFiles {
    fn lock(&self) -> MutexGuard<'_, VecDeque<DisplacedFile>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn count(&self) -> u64 {
        self.lock().len() as u64
    }

    pub fn take_error(&self) -> Option<ClientError> {
        let ops = self.misplaced.swap(0, Ordering::Relaxed);
        (ops > 0).then_some(ClientError::DelegationLost { ops })
    }
}

impl Shards {
    /// Takes over a replayed operation that has failed, and returns true, if the shard may have kept its new file. `log` has
    /// all operations that were not acknowledged before.
    pub(super) fn note_displaced(&self, create: &ReplayedOp, error: &MetaError, log: &[ReplayedOp]) -> bool {
        let (MutateOp::Create { parent, name, node: NewNode::File, exclusive, .. }, Some(ino)) =
            (&create.logged.op, create.logged.ino)
        else {
            return false;
        };
        if !matches!(error, MetaError::Posix(Errno::Exists | Errno::NoEntry)) {
            return false;
        }
        let has_written = self.files.find(ino).is_some_and(|file| {
            let state = file.lock();
            state.touch.and(state.flushing_touch).written_to > 0
        });
        let (mut entry, mut is_only_appended) = (Some((*parent, name.clone())), !exclusive && !has_written);
        for ReplayedOp { logged, named, .. } in log.iter().filter(|it| it.inodes().any(|of| of == ino)) {
            match &logged.op {
                MutateOp::Create { .. } | MutateOp::Accessed { .. } => continue,
                MutateOp::Commit { .. } if logged.cred == APPENDER => continue,
                MutateOp::Rename { new_parent, new_name, .. } if named.moved == Some(ino) => {
                    entry = Some((*new_parent, new_name.clone()));
                }
                MutateOp::Rename { parent, name, how: RenameHow::Exchange, .. } => {
                    entry = Some((*parent, name.clone()))
                }
                MutateOp::Rename { .. } | MutateOp::Unlink { .. } => entry = None,
                _ => {}
            }
            is_only_appended = false;
        }
        self.add_displaced(create.logged.clone(), entry, is_only_appended);
        true
    }

    pub(crate) fn add_displaced(&self, create: LoggedOp, entry: Option<(InodeId, Bytes)>, is_only_appended: bool) {
        let Some(ino) = create.ino else { return };
        let _record =
            self.leases.recorder.add(&Entry::Displaced { create: create.clone(), entry: entry.clone() }).map(Arc::new);
        // A file without a name would end with its last close.
        self.opens.lock().open(ino, false);
        self.opens.tell(ino);
        let (displaced, create) = (&self.leases.contacts.displaced, ReplayedOp::new(create, Named::default()));
        displaced.lock().push_back(DisplacedFile { ino, create, entry, is_only_appended, _record });
        displaced.added.notify_one();
    }
}

/// Background task that finishes the files for which no caller waits.
pub(crate) async fn run(fs: Filesystem) {
    loop {
        fs.shards.leases.contacts.displaced.added.notified().await;
        finish_despite_outages(&fs).await;
    }
}

pub(crate) async fn finish_despite_outages(fs: &Filesystem) {
    // A timeout has taken its time, and any other error would come again.
    while let Err(ClientError::TimedOut { .. }) = finish(fs).await {}
}

/// Returns once no displaced file is waiting. Opens call it, so that later appends follow the earlier ones.
pub(crate) async fn finish(fs: &Filesystem) -> Result<(), ClientError> {
    let leases = &fs.shards.leases;
    // A recovery that releases no lease must not wait for other nodes. It calls again later.
    if leases.contacts.displaced.count() == 0 || leases.releases.try_read().is_err() {
        return Ok(());
    }
    // A caller that is interrupted must not leave an append half done.
    let finished = tokio::spawn(finish_all(fs.clone())).await;
    finished.map_err(|_| ClientError::UnexpectedReply { what: "a replayed create" })?
}

async fn finish_all(fs: Filesystem) -> Result<(), ClientError> {
    let displaced = &fs.shards.leases.contacts.displaced;
    let _one_at_a_time = displaced.finishing.lock().await;
    let next = || displaced.lock().front().cloned();
    while let Some(mut file) = next() {
        fs.shards.log().send().await.or_else(only_timeout)?;
        fs.write_back.settle(file.ino).await.or_else(only_timeout)?;
        let found = Box::pin(give_name(&fs, &file)).await.or_else(|error| only_timeout(error).map(|()| None))?;
        fs.opened(file.ino);
        let _ = Box::pin(fs.release(file.ino)).await;
        if let Some(wanted) = &file.entry
            && found.as_ref() != Some(wanted)
            && !Box::pin(join(&fs, &file, wanted)).await.unwrap_or(false)
        {
            // The report says where the file is.
            if let (MutateOp::Create { parent, name, .. }, Some(found)) = (&mut file.create.logged.op, found.clone()) {
                (*parent, *name) = found;
            }
            tracing::error!(ino = %file.ino, ?found, "another node has taken a new file's name or directory");
            displaced.misplaced.fetch_add(fs.shards.report_operations(vec![file.create], None), Ordering::Relaxed);
        }
        fs.shards.invalidate_listener(found.into_iter().map(|(dir, _)| dir).chain([file.ino]).collect());
        displaced.lock().pop_front();
    }
    Ok(())
}

/// Passes on only the error after which another attempt may succeed.
fn only_timeout(error: ClientError) -> Result<(), ClientError> {
    if matches!(error, ClientError::TimedOut { .. }) { Err(error) } else { Ok(()) }
}

/// Links the file if it has no name. Returns its directory and name.
async fn give_name(fs: &Filesystem, file: &DisplacedFile) -> Result<Option<(InodeId, Bytes)>, ClientError> {
    let Some((parent, name)) = file.entry.clone() else { return Ok(None) };
    let (ino, aside) = (file.ino, conflict_name(&name, file.ino));
    let cred = &file.create.logged.cred.clone().checked_by_kernel();
    let has_name = fs.getattr(ino).await?.nlink > 0;
    for name in [name, aside.clone()] {
        let found = match has_name {
            true => fs.lookup(cred, parent, &name).await,
            false => fs.link(cred, ino, parent, &name).await,
        };
        match found {
            Ok(attr) if attr.ino == ino => return Ok(Some((parent, name))),
            Ok(_) => {}
            Err(error) => only_timeout(error)?,
        }
    }
    if has_name {
        return Ok(None);
    }
    let dir = lost_and_found(fs).await?;
    fs.link(&Cred::ROOT, ino, dir, &aside).await?;
    Ok(Some((dir, aside)))
}

/// Appends the file to the one that has its name, and removes it. Returns false if it must stay.
async fn join(fs: &Filesystem, file: &DisplacedFile, (parent, name): &(InodeId, Bytes)) -> Result<bool, ClientError> {
    if !file.is_only_appended || fs.shards.opens.is_open(file.ino) {
        return Ok(false);
    }
    // No kernel has checked the caller's right to write to the other file.
    let (creator, aside) = (&file.create.logged.cred, conflict_name(name, file.ino));
    let mut cred = creator.clone();
    cred.groups.pop_if(|_| creator.is_checked_by_kernel());
    let Attr { ino, kind, .. } = fs.lookup(creator, *parent, name).await?;
    let own = fs.lookup(creator, *parent, &aside).await?;
    if kind != FileKind::Regular || own.ino != file.ino || own.size > JOINED_MAX_BYTES {
        return Ok(false);
    }
    let data = fs.read(own.ino, 0, own.size as u32).await?;
    fs.open_as(&cred, ino, false, true).await?;
    let appended = async {
        if !data.is_empty() {
            fs.append(Writer { unprivileged: cred.uid != 0, ..Writer::from(ino) }, data).await?;
        }
        fs.write_back.settle(ino).await?;
        fs.shards.log().send().await
    };
    let appended = appended.await;
    let _ = fs.release(ino).await;
    fs.shards.invalidate_listener(vec![ino]);
    appended?;
    fs.unlink(creator, *parent, &aside).await?;
    fs.shards.log().send().await.map(|()| true)
}
