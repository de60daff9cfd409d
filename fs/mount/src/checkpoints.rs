//! Marks a checkpoint's file whose writer has died with it open, so that it replaces no whole copy.
//!
//! The kernel closes such a file like any other, and the directory then looks as if its save had ended. Only the state of
//! the closing process tells the two apart. [`writers`] marks the files that a process has closed just before its end.

mod writers;

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use forebay_cache::{SparseGuard, SparseMutex, Table};
use forebay_client::{ClientError, Filesystem, unless_gone};
use forebay_direct::Record;
use forebay_fuse::abi::Handle;
use forebay_fuse::session::{Closing, closing};
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::meta::XattrWhen;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::writers::{Closed, Writers};
use crate::accounting::process_of;
use crate::fuse::appends;
use crate::restart::state::SavedWriter;
use crate::takeover::{Note, notes};

/// Holds the file's modification time, so that any later write voids it. The stager reads it.
const ABANDONED: &[u8] = b"user.forebay.abandoned";
/// These do not unwind: one that fails within a redirection exits with the file open.
const SHELLS: [&str; 6] = ["bash", "dash", "zsh", "ksh93", "tcsh", "busybox"];

/// The checkpoint directories of a job. Each path ends with a slash.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub(crate) struct Watched {
    pub uid: u32,
    pub paths: Vec<String>,
}

#[derive(Debug, Default)]
struct OpenFile {
    /// The thread of the last write, and its process. Other processes have only inherited the descriptor.
    writer: Option<(u32, u32)>,
    /// Whether that process is one of [`SHELLS`].
    is_shell: bool,
    /// The jobs of the writer's user, once the writer has died.
    affected: Vec<Arc<Watched>>,
    note: Option<Record>,
}

impl OpenFile {
    fn save(&self, handle: u64) -> SavedWriter {
        SavedWriter {
            handle,
            writer: self.writer,
            affected: self.affected.iter().map(|job| Watched::clone(job)).collect(),
        }
    }

    fn set_affected(&mut self, handle: u64, affected: Vec<Arc<Watched>>) {
        self.affected = affected;
        self.note = (!self.affected.is_empty()).then(|| notes::keep(|| Note::DeadWriter(self.save(handle)))).flatten();
    }
}

#[derive(Debug, Default)]
struct State {
    jobs: Vec<Weak<Watched>>,
    files: HashMap<u64, OpenFile>,
}

impl Table for State {
    fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.files.is_empty()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    state: SparseMutex<State>,
    writers: Arc<Writers>,
}

impl Checkpoints {
    fn state(&self) -> SparseGuard<'_, State> {
        self.state.lock()
    }

    fn jobs_of(&self, uid: u32) -> Vec<Arc<Watched>> {
        self.state.if_used(|state| state.jobs.iter().filter_map(Weak::upgrade).filter(|job| job.uid == uid).collect())
    }

    fn writer(&self, handle: Handle) -> Option<(u32, u32)> {
        self.state().files.get(&handle.0)?.writer
    }

    /// Watches directories, absolute or below a job's view, for as long as the result exists.
    pub fn watch(&self, (job, uid): (u32, u32), below: &[String]) -> Arc<Watched> {
        let view = std::path::PathBuf::from(format!("/job/{job}"));
        let paths = below.iter().map(|path| format!("{}/", view.join(path.trim_end_matches('/')).display())).collect();
        let (watched, mut state) = (Arc::new(Watched { uid, paths }), self.state());
        state.jobs.retain(|job| job.strong_count() > 0);
        state.jobs.extend((!below.is_empty()).then(|| Arc::downgrade(&watched)));
        watched
    }

    pub fn save(&self) -> Vec<SavedWriter> {
        self.state().files.iter().map(|(handle, file)| file.save(*handle)).collect()
    }

    pub fn restore(&self, writers: Vec<SavedWriter>) {
        for SavedWriter { handle, writer, affected } in writers {
            let mut file = OpenFile { writer, ..OpenFile::default() };
            file.set_affected(handle, affected.into_iter().map(Arc::new).collect());
            self.state().files.insert(handle, file);
        }
    }

    /// Notes a thread's `write`.
    pub fn written(&self, handle: Handle, (thread, uid): (u32, u32)) {
        if !self.jobs_of(uid).is_empty() && self.writer(handle).is_none_or(|(last, _)| last != thread) {
            // Not at the close, which can be within `execve` and its locks.
            let program = std::fs::read_link(format!("/proc/{thread}/exe")).unwrap_or_default();
            let is_shell = SHELLS.iter().any(|shell| program.ends_with(shell));
            let file = OpenFile { writer: Some((thread, process_of(thread))), is_shell, ..OpenFile::default() };
            self.state().files.insert(handle.0, file);
        }
    }

    /// Notes that a thread closes a descriptor that can write. Without a known writer, the last close decides. The opener's death
    /// counts too, as when a shell is killed between two commands that write to the file.
    pub fn closed(
        &self,
        fs: &Filesystem,
        (ino, handle): (InodeId, Handle),
        (thread, uid): (u32, u32),
        is_opener: impl Fn() -> bool,
    ) {
        let jobs = self.jobs_of(uid);
        if jobs.is_empty() {
            return;
        }
        let writer = self.writer(handle);
        let is_writer = writer.is_none_or(|(last, process)| last == thread || process == process_of(thread));
        let why = (is_writer || is_opener()).then(|| closing(thread));
        let has_died = why == Some(Closing::Failing);
        if !is_writer && !has_died {
            return;
        }
        let is_shell = {
            let mut state = self.state();
            let file = state.files.entry(handle.0).or_default();
            file.set_affected(handle.0, if has_died { jobs.clone() } else { Vec::new() });
            file.is_shell
        };
        if has_died || writer.is_some() || is_opener() {
            self.writers.forget(ino);
            if why == Some(Closing::Itself) && !is_shell && !appends(handle) {
                let file = Closed { ino, thread, at: Instant::now(), is_written: writer.is_some(), jobs };
                self.writers.follow(fs, writer.map_or_else(|| process_of(thread), |(_, process)| process), file);
            }
        }
    }

    /// Notes a thread's `rename`.
    pub fn renamed(&self, (thread, uid): (u32, u32)) {
        if !self.jobs_of(uid).is_empty() {
            self.writers.renamed(thread);
        }
    }

    /// Returns once the files that processes have closed before their end are marked.
    pub async fn settle(&self, fs: &Filesystem) {
        self.writers.settle(fs).await;
    }

    /// Call it after the last close, while the shard still has the file as open.
    pub async fn release(&self, fs: &Filesystem, (ino, handle): (InodeId, Handle), flags: i32, has_flock: bool) {
        let file = self.state.if_used(|state| state.files.remove(&handle.0));
        let Some(OpenFile { writer, affected: jobs, note: _until_marked, .. }) = file else {
            return;
        };
        // A log is valid at any length, and a lock file needs no contents.
        if jobs.is_empty() || flags & nix::libc::O_APPEND != 0 || (has_flock && writer.is_none()) {
            return;
        }
        let mark_if_watched = || async {
            let Some(attr) = watched_attr(fs, ino, &jobs).await? else { return Ok(()) };
            mark(fs, &attr, ABANDONED, "").await
        };
        Box::pin(keep_trying(ino, mark_if_watched)).await;
    }
}

/// Marks a file whose writer has lost its mount. The guard does not know the jobs' directories.
pub(crate) async fn mark_after_kill(fs: &Filesystem, ino: InodeId) {
    keep_trying(ino, || async {
        let attr = fs.getattr(ino).await?;
        if attr.size == 0 && fs.has_locks(ino) { Ok(()) } else { mark(fs, &attr, ABANDONED, "").await }
    })
    .await;
}

async fn keep_trying<F: Future<Output = Result<(), ClientError>>>(ino: InodeId, mark: impl Fn() -> F) {
    // A timeout has taken its time, and any other error would come again.
    while let Err(error) = unless_gone(mark().await) {
        tracing::info!(%ino, %error, "cannot mark a file whose writer has died");
        if !matches!(error, ClientError::TimedOut { .. }) {
            break;
        }
    }
}

/// Stores a file and returns its attributes, if one of the jobs watches its directory.
async fn watched_attr(fs: &Filesystem, ino: InodeId, jobs: &[Arc<Watched>]) -> Result<Option<Attr>, ClientError> {
    fs.sync_names().await?;
    let dir = format!("{}/", fs.path_of(fs.origin_of(ino).await?).await?);
    if !jobs.iter().flat_map(|job| &job.paths).any(|path| dir.starts_with(path)) {
        return Ok(None);
    }
    fs.fsync(ino).await?;
    fs.getattr(ino).await.map(Some)
}

async fn mark(fs: &Filesystem, &Attr { ino, mtime, .. }: &Attr, name: &[u8], detail: &str) -> Result<(), ClientError> {
    let value = format!("{}.{:09}{detail}", mtime.secs, mtime.nanos);
    fs.setxattr(&Cred::ROOT, ino, name, value.as_bytes(), XattrWhen::Always).await
}
