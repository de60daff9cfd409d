//! Finishes the replay of new or renamed inodes that could not get their names.
//!
//! The shard has kept each of them: beside its name if another node has taken that, and otherwise without a name, because
//! its directory was removed or split. The rest involves other shards and other nodes' leases, so it runs here as ordinary
//! operations. A file that was only appended to joins the file that has its name, as if that had been there first.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use forebay_cache::{SparseGuard, SparseMutex};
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
    /// The operation that has created or renamed it.
    create: ReplayedOp,
    /// Its directory and name at the end of the log; `None` if the log removes it.
    entry: Option<(InodeId, Bytes)>,
    is_only_appended: bool,
    _record: Option<Arc<Record>>,
}

/// The files that wait for [`finish`], each of which is held open.
#[derive(Default)]
pub(crate) struct DisplacedFiles {
    waiting: SparseMutex<VecDeque<DisplacedFile>>,
    finishing: tokio::sync::Mutex<()>,
    added: Notify,
    /// How many have ended without their names since [`Self::take_error`].
    misplaced: AtomicU64,
}

impl DisplacedFiles {
    fn lock(&self) -> SparseGuard<'_, VecDeque<DisplacedFile>> {
        self.waiting.lock()
    }

    pub fn count(&self) -> u64 {
        self.waiting.if_used(|files| files.len() as u64)
    }

    pub fn take_error(&self) -> Option<ClientError> {
        let ops = self.misplaced.swap(0, Ordering::Relaxed);
        (ops > 0).then_some(ClientError::DelegationLost { ops })
    }
}

/// The directory and the name that an operation gives to an inode.
fn new_entry(op: &mut MutateOp) -> Option<(&mut InodeId, &mut Bytes)> {
    match op {
        MutateOp::Create { parent, name, .. }
        | MutateOp::Mkdir { parent, name, .. }
        | MutateOp::Rename { new_parent: parent, new_name: name, .. } => Some((parent, name)),
        _ => None,
    }
}

impl Shards {
    /// Takes over a replayed operation that has failed, and returns true, if the shard may have kept its inode. `log` has
    /// all operations that were not acknowledged before.
    pub(super) fn note_displaced(&self, refused: &ReplayedOp, error: &MetaError, log: &[ReplayedOp]) -> bool {
        let (mut create, Named { moved, victim }) = (refused.logged.clone(), refused.named);
        let is_new = |ino: Option<InodeId>| {
            let waiting = self.leases.contacts.displaced.lock();
            waiting.iter().any(|it| Some(it.ino) == ino && !matches!(it.create.logged.op, MutateOp::Rename { .. }))
        };
        let is_kept = matches!(error, MetaError::Posix(Errno::Exists | Errno::NoEntry));
        let is_shared = matches!(create.op, MutateOp::Create { node: NewNode::File, exclusive: false, .. });
        match create.op {
            // Its entry at the end of the log is known already.
            MutateOp::Rename { .. } if is_new(moved) => return true,
            MutateOp::Unlink { .. } | MutateOp::Rmdir { .. } => return moved.is_none() && is_new(victim),
            MutateOp::Rename { .. } if *error == MetaError::Posix(Errno::Exists) => create.ino = moved,
            _ if is_kept => {}
            _ => return false,
        }
        let (Some(ino), Some((parent, name))) = (create.ino, new_entry(&mut create.op)) else { return false };
        let mut entry = Some((*parent, name.clone()));
        let has_written = self.files.find(ino).is_some_and(|file| {
            let state = file.lock();
            state.touch.and(state.flushing_touch).written_to > 0
        });
        let mut is_only_appended = is_shared && !has_written;
        for ReplayedOp { logged, named, .. } in log.iter().filter(|it| it.inodes().any(|of| of == ino)) {
            match &logged.op {
                MutateOp::Create { .. } | MutateOp::Accessed { .. } => continue,
                MutateOp::Commit { .. } if logged.cred == APPENDER => continue,
                MutateOp::Rename { new_parent, new_name, .. } if named.moved == Some(ino) => {
                    entry = Some((*new_parent, new_name.clone()));
                }
                _ if named.victim != Some(ino) => {}
                // It removes another link.
                MutateOp::Unlink { parent, name } if entry != Some((*parent, name.clone())) => {}
                MutateOp::Rename { parent, name, how: RenameHow::Exchange, .. } => {
                    entry = Some((*parent, name.clone()))
                }
                _ => entry = None,
            }
            is_only_appended = false;
        }
        self.add_displaced(create, entry, is_only_appended);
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
        // It may have got its name in a delegated directory.
        fs.shards.log().send().await.or_else(only_timeout)?;
        fs.files.open(file.ino);
        let _ = Box::pin(fs.release(file.ino)).await;
        if let Some(wanted) = &file.entry
            && found.as_ref() != Some(wanted)
            && !Box::pin(join(&fs, &file, wanted)).await.unwrap_or(false)
        {
            // The report says where the file is.
            if let (Some((parent, name)), Some(found)) = (new_entry(&mut file.create.logged.op), found.clone()) {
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

/// Links the inode if it has no name. Returns its directory and name.
async fn give_name(fs: &Filesystem, file: &DisplacedFile) -> Result<Option<(InodeId, Bytes)>, ClientError> {
    let Attr { ino, kind, nlink, .. } = fs.getattr(file.ino).await?;
    let interim = if kind == FileKind::Directory { link_directory(fs, ino).await? } else { None };
    let at = match &interim {
        Some((dir, name)) => Whereabouts::Interim(*dir, name),
        None if nlink == 0 => Whereabouts::Unnamed,
        None => Whereabouts::Named,
    };
    let aside = conflict_name(&file.entry.clone().map(|(_, name)| name).unwrap_or_default(), ino);
    match (&file.entry, at) {
        (Some((parent, name)), _) => {
            let cred = file.create.logged.cred.clone().checked_by_kernel();
            for name in [name.clone(), aside.clone()] {
                if let Some(found) = place(fs, &cred, (ino, at), (*parent, name)).await? {
                    return Ok(Some(found));
                }
            }
        }
        (None, Whereabouts::Interim(dir, name)) => match fs.rmdir(&Cred::ROOT, dir, name).await {
            // The log has not been able to move everything out of it.
            Err(ClientError::Posix(Errno::NotEmpty)) => {}
            removed => return removed.map(|()| None),
        },
        (None, _) => return Ok(None),
    }
    if matches!(at, Whereabouts::Named) {
        return Ok(None);
    }
    let found = place(fs, &Cred::ROOT, (ino, at), (lost_and_found(fs).await?, aside)).await?;
    Ok(found.or(interim))
}

#[derive(Clone, Copy)]
enum Whereabouts<'a> {
    Named,
    Unnamed,
    /// See [`link_directory`].
    Interim(InodeId, &'a [u8]),
}

/// Tries to give an entry to an inode that has no final one. Returns the entry if it is the inode's.
async fn place(
    fs: &Filesystem,
    cred: &Cred,
    (ino, at): (InodeId, Whereabouts<'_>),
    (dir, name): (InodeId, Bytes),
) -> Result<Option<(InodeId, Bytes)>, ClientError> {
    let found = match at {
        Whereabouts::Named => fs.lookup(cred, dir, &name).await.map(|found| found.ino),
        Whereabouts::Unnamed => fs.link(cred, ino, dir, &name).await.map(|_| ino),
        Whereabouts::Interim(from, old) => {
            fs.rename(cred, (from, old), (dir, &name), RenameHow::NoReplace).await.map(|()| ino)
        }
    };
    match found {
        Ok(found) => Ok((found == ino).then_some((dir, name))),
        Err(error) => only_timeout(error).map(|()| None),
    }
}

/// Gives an unnamed directory an interim name in the parent that it records, because only a rename checks for a cycle, or in
/// `lost+found` if that has been removed. Returns the entry, or `None` if the directory has another one.
async fn link_directory(fs: &Filesystem, ino: InodeId) -> Result<Option<(InodeId, Bytes)>, ClientError> {
    let (mut dir, name) = (fs.origin_of(ino).await?, conflict_name(b".replayed", ino));
    let mut linked = fs.link(&Cred::ROOT, ino, dir, &name).await;
    if matches!(linked, Err(ClientError::Posix(Errno::NoEntry))) {
        dir = lost_and_found(fs).await?;
        linked = fs.link(&Cred::ROOT, ino, dir, &name).await;
    }
    linked.map(drop).or_else(only_timeout)?;
    place(fs, &Cred::ROOT, (ino, Whereabouts::Named), (dir, name)).await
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
