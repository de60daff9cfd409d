//! The open files of the main mount. A request gets all that the mount knows of its file under one lock, including
//! [direct I/O](crate::fuse::direct_io) and which requests of a channel may bypass the kernel.
//!
//! The rule for writes: *a bypassed write never touches a page that the kernel may hold.* The *mark* is the end of the
//! highest page that a READ or WRITE has covered since the kernel last had no page of the file. That is when the file was
//! created or emptied, or when a writer opened it as the first handle, because that open drops the pages. For any other
//! file the mark is infinite. A write checks the mark and enters [`InflightRanges`] under one lock, and a READ raises the
//! mark under that lock before it waits for writes. So either the write is refused, or the READ returns its bytes.
//!
//! The rule for reads: no dirty mapped page is missed. Either no handle of the node can write the file, or the read lies
//! above the mark.
//!
//! A truncation waits for bypassed writes and stops new ones. The kernel applies it only when the truncating thread
//! runs again, so writes resume when that thread binds, or when a write has passed through the kernel. For this, bind
//! can ask the library to send one page that way.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, OnceLock};

use forebay_cache::ByInode;
use forebay_channel::control::ChannelId;
use forebay_direct::Record;
use forebay_fuse::abi::{Handle, WriteRequest};
use forebay_types::InodeId;
use nix::libc::{O_ACCMODE, O_APPEND, O_DSYNC, O_RDONLY, O_RDWR, O_WRONLY};
use rustc_hash::FxHashMap;

use super::Refusal;
use crate::fuse::direct_io::{DirectIo, Support};
use crate::fuse::inflight_ranges::{InflightGuard, InflightRanges};
use crate::fuse::kernel::lock;
use crate::fuse::recent_page_reads::RecentPageReads;
use crate::fuse::{appends, writes};
use crate::restart::state::SavedFile;
use crate::takeover::notes;

/// Marks are kept after the last close, because programs create a file and open it again. A part of the table drops
/// those of closed files after this many closes.
const CLOSES_PER_SWEEP: usize = 128;
const INFINITE: u64 = u64::MAX;

/// An open file description.
pub(in crate::fuse) type OpenId = (InodeId, Handle);

#[derive(Default)]
struct OpenHandle {
    access: i32,
    channels: Vec<ChannelId>,
    /// Whether its open has the kernel drop the file's pages.
    drops_pages: bool,
    note: Option<Record>,
    /// The thread that opened it, unless an earlier daemon served that.
    opener: Option<u32>,
}

/// The kernel orders its own writes against truncation with the inode's lock, which bypassed writes do not take.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Resize {
    #[default]
    None,
    Running,
    /// The kernel sets its size and drops pages only when this thread runs again.
    Answered(u32),
}

#[derive(Default)]
struct OpenFile {
    handles: FxHashMap<u64, OpenHandle>,
    writers: usize,
    mark: u64,
    /// Whether the kernel may still have pages from before the mark began. They are gone once an open that drops them has
    /// returned, which any request through its handle proves.
    has_old_pages: bool,
    resize: Resize,
    /// The end of the farthest bypassed write since the file's size was last set.
    bypassed_end: u64,
    direct_io: DirectIo,
}

impl OpenFile {
    /// The kernel has no page from here on.
    fn uncached_from(&self) -> u64 {
        if self.has_old_pages { INFINITE } else { self.mark }
    }

    /// Records a READ or WRITE that ends at `end`.
    fn cover(&mut self, end: u64, page_bytes: u64) {
        self.mark = self.mark.max(end.checked_next_multiple_of(page_bytes).unwrap_or(INFINITE));
    }
}

/// An `open` that has succeeded.
#[derive(Clone, Copy, Default)]
pub(in crate::fuse) struct NewHandle {
    pub flags: i32,
    /// Whether the file has just been created, so that it has no pages.
    pub is_new: bool,
    pub thread: u32,
    /// Whether it uses passthrough.
    pub by_copy: bool,
}

/// What the reply to an `open` must tell the kernel.
pub(in crate::fuse) struct Caching {
    pub is_direct: bool,
    pub drops_pages: bool,
}

/// How a WRITE meets the kernel's pages.
#[derive(Default)]
pub(in crate::fuse) struct WriteStart {
    pub is_direct: bool,
    /// Whether it is direct, and pages from its offset on may be cached.
    pub has_pages: bool,
    /// Whether it may be missing from a [page that was just read](crate::fuse::recent_page_reads).
    pub is_overtaken: bool,
}

/// A handle that is no longer open.
pub(in crate::fuse) struct Released {
    /// Whether a channel had it, whose last write may be in flight.
    pub had_channel: bool,
    pub can_map: bool,
    /// Stays in the journal until the release has ended.
    _note: Option<Record>,
}

/// Where the writes of a bound handle can bypass. See the fields of `forebay_channel::control::Binding`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::fuse) struct WriteMark {
    pub write_from: u64,
    pub kernel_first_bytes: u64,
}

#[derive(Default)]
struct Part {
    files: FxHashMap<InodeId, OpenFile>,
    closes: usize,
    recent_reads: RecentPageReads,
}

/// A table of the files that are open, and of new files that were closed lately.
pub(in crate::fuse) struct OpenFiles {
    parts: ByInode<Mutex<Part>>,
    /// How many handles of each part write with direct I/O. It changes under the part's lock.
    direct_writers: ByInode<AtomicUsize>,
    pub direct_support: OnceLock<Support>,
    page_bytes: u64,
}

/// A change of size in progress. If it is dropped unfinished, the kernel may have kept its pages.
pub(in crate::fuse) struct Resizing<'a> {
    files: &'a OpenFiles,
    ino: InodeId,
    answered: Option<u32>,
    /// Whether a bypassed write may be in flight.
    pub may_have_writes: bool,
}

impl OpenFiles {
    pub fn new(page_bytes: u64) -> Self {
        Self {
            parts: ByInode::default(),
            direct_writers: ByInode::default(),
            direct_support: OnceLock::new(),
            page_bytes,
        }
    }

    fn part(&self, ino: InodeId) -> MutexGuard<'_, Part> {
        self.parts.lock(ino)
    }

    /// Records a handle, also in the journal.
    pub fn open(&self, (ino, handle): OpenId, NewHandle { flags, is_new, thread, by_copy }: NewHandle) -> Caching {
        let (mut part, access, appends) = (self.part(ino), flags & O_ACCMODE, flags & O_APPEND != 0);
        let may_bypass = access != O_RDONLY && flags & (O_APPEND | O_DSYNC) == 0;
        let mark = if is_new || may_bypass { 0 } else { INFINITE };
        let file =
            part.files.entry(ino).or_insert_with(|| OpenFile { mark, has_old_pages: !is_new, ..OpenFile::default() });
        let drops_pages = may_bypass && file.has_old_pages && file.mark == 0;
        let has_readers = || file.handles.values().any(|open| open.access != O_WRONLY);
        let support = self.direct_support.get().copied().unwrap_or_default();
        let before = file.direct_io.writers.len();
        let is_direct = !by_copy && file.direct_io.open(support, handle, flags, has_readers);
        self.direct_writers.of(ino).fetch_add(file.direct_io.writers.len() - before, SeqCst);
        let writes_directly = is_direct && writes(handle);
        // A resent OPEN finds its handle.
        let open = file.handles.entry(handle.0).or_insert_with(|| {
            file.writers += usize::from(access != O_RDONLY);
            OpenHandle { access, drops_pages, ..OpenHandle::default() }
        });
        let note = notes::OpenHandle { access, appends, is_direct: writes_directly, by_copy };
        (open.opener, open.note) = (Some(thread), notes::keep_open(ino, handle.0, note));
        Caching { is_direct, drops_pages: drops_pages || (writes_directly && !appends) }
    }

    /// Runs `work` on a file's direct I/O. Returns the default if the file is not open.
    pub fn direct_io<T: Default>(&self, ino: InodeId, work: impl FnOnce(&mut DirectIo) -> T) -> T {
        self.part(ino).files.get_mut(&ino).map_or_default(|file| work(&mut file.direct_io))
    }

    /// See [`DirectIo::paged`].
    pub fn paged(&self, ino: InodeId, end: u64) {
        if self.direct_writers.of(ino).load(SeqCst) > 0 {
            self.direct_io(ino, |direct| direct.paged(end));
        }
    }

    /// The thread that opened each handle of a file, where that is known.
    pub fn openers(&self, ino: InodeId) -> Vec<(Handle, Option<u32>)> {
        let part = self.part(ino);
        let handles = part.files.get(&ino).into_iter().flat_map(|file| &file.handles);
        handles.map(|(handle, open)| (Handle(*handle), open.opener)).collect()
    }

    pub fn is_open(&self, ino: InodeId) -> bool {
        self.part(ino).files.get(&ino).is_some_and(|file| !file.handles.is_empty())
    }

    /// The file of a handle, if that is open. This searches the whole table.
    pub fn file_of(&self, handle: Handle) -> Option<InodeId> {
        let has_it = |(ino, file): (&InodeId, &OpenFile)| file.handles.contains_key(&handle.0).then_some(*ino);
        self.parts.parts().find_map(|part| lock(part).files.iter().find_map(has_it))
    }

    /// Forgets a handle. Returns `None` if it is not open.
    pub fn release(&self, (ino, handle): OpenId) -> Option<Released> {
        let mut part = self.part(ino);
        let file = part.files.get_mut(&ino)?;
        let released = file.handles.remove(&handle.0)?;
        let before = file.direct_io.writers.len();
        file.direct_io.release(handle);
        self.direct_writers.of(ino).fetch_sub(before - file.direct_io.writers.len(), SeqCst);
        file.writers -= usize::from(released.access != O_RDONLY);
        file.has_old_pages &= !released.drops_pages;
        if file.handles.is_empty() && file.uncached_from() == INFINITE {
            part.files.remove(&ino);
        } else if file.handles.is_empty() {
            part.closes += 1;
            if part.closes.is_multiple_of(CLOSES_PER_SWEEP) {
                part.files.retain(|other, file| *other == ino || !file.handles.is_empty());
            }
        }
        let OpenHandle { channels, access, note, .. } = released;
        Some(Released { had_channel: !channels.is_empty(), can_map: writes(handle) && access != O_WRONLY, _note: note })
    }

    /// Saves the files that are open, and the handles that write with direct I/O. Handles lose their channels.
    pub fn save(&self) -> (Vec<SavedFile>, Vec<(InodeId, u64)>) {
        let (mut saved, mut direct) = (Vec::new(), Vec::new());
        for part in self.parts.parts() {
            for (&ino, file) in lock(part).files.iter().filter(|(_, file)| !file.handles.is_empty()) {
                direct.extend(file.direct_io.writers.iter().map(|writer| (ino, writer.0)));
                saved.push(SavedFile {
                    ino,
                    handles: file.handles.iter().map(|(handle, open)| (*handle, open.access)).collect(),
                    uncached_from: if file.resize == Resize::None { file.uncached_from() } else { INFINITE },
                });
            }
        }
        (saved, direct)
    }

    /// Takes over a saved file. `is_direct` says which of its handles write with direct I/O.
    pub fn restore(&self, saved: SavedFile, by_copy: bool, is_direct: impl Fn(u64) -> bool) {
        let mut file = OpenFile { mark: saved.uncached_from, ..OpenFile::default() };
        for (number, access) in saved.handles {
            let is_direct = is_direct(number);
            if is_direct {
                file.direct_io.restore(Handle(number));
            }
            let note = notes::OpenHandle { access, appends: is_direct && appends(Handle(number)), is_direct, by_copy };
            let note = notes::keep_open(saved.ino, number, note);
            file.handles.insert(number, OpenHandle { access, note, ..OpenHandle::default() });
            file.writers += usize::from(access != O_RDONLY);
        }
        let mut part = self.part(saved.ino);
        self.direct_writers.of(saved.ino).fetch_add(file.direct_io.writers.len(), SeqCst);
        part.files.insert(saved.ino, file);
    }

    /// Records a READ, and the thread for which it fills pages, if it does. Wait for the writes in flight afterwards.
    pub fn read(&self, ino: InodeId, bytes: Range<u64>, fills_for: Option<u32>) {
        let mut part = self.part(ino);
        if let Some(file) = part.files.get_mut(&ino) {
            file.cover(bytes.end, self.page_bytes);
        }
        if let Some(thread) = fills_for {
            part.recent_reads.read(ino, bytes, thread);
        }
    }

    /// Records a thread's WRITE. One from a system call must already count as in flight.
    pub fn write(&self, ino: InodeId, write: &WriteRequest, thread: u32) -> WriteStart {
        let (mut part, bytes) = (self.part(ino), write.offset..write.offset + write.data.len() as u64);
        let is_overtaken = !write.from_cache && part.recent_reads.overtook(ino, &bytes, thread);
        let Some(file) = part.files.get_mut(&ino) else { return WriteStart { is_overtaken, ..WriteStart::default() } };
        file.cover(bytes.end, self.page_bytes);
        // The kernel has ordered the system call after any earlier truncation.
        if !write.from_cache && file.resize != Resize::Running {
            file.resize = Resize::None;
        }
        let is_direct = !write.from_cache && file.direct_io.writers.contains(&write.handle);
        if !is_direct {
            file.direct_io.paged(bytes.end);
        }
        WriteStart { is_direct, has_pages: is_direct && file.direct_io.has_pages(bytes.start), is_overtaken }
    }

    /// Stops bypassed writes while a file's size changes. Emptying it resets the mark.
    pub fn begin_resize(&self, ino: InodeId, size: u64) -> Resizing<'_> {
        let mut may_have_writes = false;
        if let Some(file) = self.part(ino).files.get_mut(&ino) {
            may_have_writes = file.mark != INFINITE;
            (file.resize, file.bypassed_end) = (Resize::Running, 0);
            if size == 0 {
                (file.mark, file.has_old_pages) = (0, false);
            }
        }
        Resizing { files: self, ino, answered: None, may_have_writes }
    }

    /// Binds a handle to `channel` until it is released, on behalf of `thread`. Returns where its writes can bypass, or
    /// `None` for a handle that cannot write. `is_open` says which channels still exist.
    pub fn bind(
        &self,
        (ino, handle): OpenId,
        channel: Option<ChannelId>,
        thread: u32,
        is_open: impl Fn(ChannelId) -> bool,
    ) -> Result<Option<WriteMark>, Refusal> {
        let mut part = self.part(ino);
        let file = part.files.get_mut(&ino).ok_or(Refusal::NotBound(ino))?;
        let open = file.handles.get_mut(&handle.0).ok_or(Refusal::NotBound(ino))?;
        if let Some(channel) = channel.filter(|channel| !open.channels.contains(channel)) {
            open.channels.retain(|channel| is_open(*channel));
            open.channels.push(channel);
        }
        file.has_old_pages &= !open.drops_pages;
        let access = open.access;
        if file.resize == Resize::Answered(thread) {
            file.resize = Resize::None;
        }
        let kernel_first_bytes = if file.resize == Resize::None { 0 } else { self.page_bytes };
        match file.uncached_from() {
            _ if access == O_RDONLY => Ok(None),
            INFINITE => Err(Refusal::NotNew(ino)),
            write_from => Ok(Some(WriteMark { write_from, kernel_first_bytes })),
        }
    }

    /// Admits a write of a channel and enters it in `writes`.
    pub fn begin_write(
        &self,
        channel: ChannelId,
        open: OpenId,
        bytes: Range<u64>,
        writes: &InflightRanges,
    ) -> Result<InflightGuard, Refusal> {
        let (mut part, ino) = (self.part(open.0), open.0);
        let file = bound(&mut part, channel, open, O_WRONLY)?;
        match file.uncached_from() {
            INFINITE => Err(Refusal::NotNew(ino)),
            mark if bytes.start < mark => Err(Refusal::BelowMark(ino)),
            _ if file.resize != Resize::None => Err(Refusal::Resizing(ino)),
            _ => {
                file.bypassed_end = file.bypassed_end.max(bytes.end);
                Ok(writes.begin(ino, bytes))
            }
        }
    }

    /// Whether a file is still at least as long as a bypassed write that ended at `end` has made it, as far as this
    /// node's truncations go.
    pub fn reaches(&self, ino: InodeId, end: u64) -> bool {
        self.part(ino).files.get(&ino).is_some_and(|file| file.bypassed_end >= end)
    }

    /// The handles of a file that can write.
    pub fn writers(&self, ino: InodeId) -> Vec<Handle> {
        let part = self.part(ino);
        let all = part.files.get(&ino).into_iter().flat_map(|file| &file.handles);
        all.filter(|(_, open)| open.access != O_RDONLY).map(|(id, _)| Handle(*id)).collect()
    }

    /// Whether any read through a handle could be admitted now.
    pub fn may_read(&self, (ino, handle): OpenId) -> bool {
        let part = self.part(ino);
        let Some(file) = part.files.get(&ino) else { return false };
        let is_readable = file.handles.get(&handle.0).is_some_and(|open| open.access != O_WRONLY);
        is_readable && (file.writers == 0 || file.uncached_from() != INFINITE)
    }

    /// Admits a channel's read from `offset` on.
    pub fn check_read(&self, channel: ChannelId, open: OpenId, offset: u64) -> Result<(), Refusal> {
        let mut part = self.part(open.0);
        let file = bound(&mut part, channel, open, O_RDONLY)?;
        let is_uncached = offset >= file.uncached_from() && file.resize != Resize::Running;
        if file.writers == 0 || is_uncached { Ok(()) } else { Err(Refusal::OpenForWriting(open.0)) }
    }
}

/// Finds a file whose handle is bound to `channel` and allows `access`.
fn bound(part: &mut Part, channel: ChannelId, (ino, handle): OpenId, access: i32) -> Result<&mut OpenFile, Refusal> {
    let allows = |open: &OpenHandle| [access, O_RDWR].contains(&open.access) && open.channels.contains(&channel);
    part.files
        .get_mut(&ino)
        .filter(|file| file.handles.get(&handle.0).is_some_and(allows))
        .ok_or(Refusal::NotBound(ino))
}

impl Resizing<'_> {
    /// The file has the size that was asked for, and `thread` is about to be told.
    pub fn finish(mut self, thread: u32) {
        self.answered = Some(thread);
    }
}

impl Drop for Resizing<'_> {
    fn drop(&mut self) {
        if let Some(file) = self.files.part(self.ino).files.get_mut(&self.ino) {
            file.resize = self.answered.map_or(Resize::None, Resize::Answered);
            if self.answered.is_none() {
                file.mark = INFINITE;
            }
        }
    }
}

#[cfg(test)]
#[path = "open_files_tests.rs"]
mod tests;
