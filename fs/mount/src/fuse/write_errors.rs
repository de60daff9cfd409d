//! Keeps the error about a [`Loss`] until every program that it concerns has got it.
//!
//! Linux's `errseq` gives each open file the error once. That is not enough here: a child closes the descriptors that
//! it has inherited, and ignores the result. So each process gets it from its next write, and from every close until its
//! own `fsync` has reported it. A file or directory also keeps it for one `fsync` through any other descriptor, which is
//! how `sync FILE` and nfsd ask.

use std::collections::HashMap;

use forebay_cache::{SparseMutex, Table};
use forebay_client::{ClientError, Loss};
use forebay_direct::Record;
use forebay_fuse::Context;
use forebay_fuse::abi::Handle;
use forebay_types::InodeId;
use serde::{Deserialize, Serialize};

use crate::accounting::process_of;
use crate::restart::state::SavedWriteErrors;
use crate::takeover::{Note, notes};

/// A call that reports a loss.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum Call {
    Write,
    Close,
    Sync,
}

/// The last call that has reported an error to each process.
type Told = HashMap<u32, Call>;

#[derive(Default)]
struct Errors {
    by_handle: HashMap<u64, (ClientError, Told, Option<Record>)>,
    by_inode: HashMap<InodeId, (ClientError, Option<Record>)>,
}

impl Errors {
    fn add_to_handle(&mut self, handle: u64, error: ClientError, told: Told) {
        let note = notes::keep(|| Note::HandleError { handle, errno: error.errno() });
        self.by_handle.insert(handle, (error, told, note));
    }

    fn add_to_inode(&mut self, ino: InodeId, error: ClientError) {
        let note = notes::keep(|| Note::InodeError { ino, errno: error.errno() });
        self.by_inode.insert(ino, (error, note));
    }
}

impl Table for Errors {
    /// Only open files' errors are searched for, by every write and close.
    fn is_empty(&self) -> bool {
        self.by_handle.is_empty()
    }
}

#[derive(Default)]
pub(super) struct WriteErrors(SparseMutex<Errors>);

impl WriteErrors {
    fn with<T>(&self, work: impl FnOnce(&mut Errors) -> T) -> T {
        work(&mut self.0.lock())
    }

    /// Records a loss for its file, its directory, and the handles that `writers` returns.
    pub fn record(&self, loss: &Loss, writers: impl Fn(InodeId) -> Vec<Handle>) {
        // Under the lock, so that no entry is added after its release.
        self.with(|errors| {
            for handle in loss.ino.into_iter().flat_map(writers) {
                errors.add_to_handle(handle.0, loss.error.clone(), HashMap::new());
            }
            let inodes = loss.ino.into_iter().chain(loss.entry.as_ref().map(|(dir, _)| *dir));
            inodes.for_each(|ino| errors.add_to_inode(ino, loss.error.clone()));
        });
    }

    /// Fails if a thread's call on an open file must report a loss.
    pub fn check(&self, handle: Handle, thread: u32, call: Call) -> Result<(), ClientError> {
        let error = self.0.if_used(|errors| {
            let (error, told, _) = errors.by_handle.get_mut(&handle.0)?;
            let process = process_of(thread);
            match (told.get(&process), call) {
                (Some(Call::Sync), _) | (Some(_), Call::Write) => return None,
                (_, Call::Close) => {}
                _ => drop(told.insert(process, call)),
            }
            Some(error.clone())
        });
        error.map_or(Ok(()), Err)
    }

    /// Takes the error that an inode keeps, unless `handle` has had its own.
    pub fn take(&self, at: &Context, ino: InodeId, handle: Option<Handle>) -> Result<(), ClientError> {
        self.with(|errors| match handle {
            Some(handle) if errors.by_handle.contains_key(&handle.0) => Ok(()),
            _ => errors.by_inode.remove(&ino).map_or(Ok(()), |(error, note)| {
                at.hold(note);
                Err(error)
            }),
        })
    }

    /// Saves each error as its number. The log and the event have its text.
    pub fn save(&self) -> SavedWriteErrors {
        self.with(|errors| SavedWriteErrors {
            by_handle: (errors.by_handle.iter())
                .map(|(handle, (error, told, _))| (*handle, error.errno(), told.clone().into_iter().collect()))
                .collect(),
            by_inode: errors.by_inode.iter().map(|(ino, (error, _))| (*ino, error.errno())).collect(),
        })
    }

    pub fn restore(&self, saved: SavedWriteErrors) {
        self.with(|errors| {
            for (handle, errno, told) in saved.by_handle {
                errors.add_to_handle(handle, errno.into(), told.into_iter().collect());
            }
            saved.by_inode.into_iter().for_each(|(ino, errno)| errors.add_to_inode(ino, errno.into()));
        });
    }

    /// Forgets an open file.
    pub fn release(&self, handle: Handle) {
        self.0.if_used(|errors| errors.by_handle.remove(&handle.0));
    }
}
