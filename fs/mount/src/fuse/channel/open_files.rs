//! The open files of the main mount, and which requests of a channel may bypass the kernel for them.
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

use std::collections::hash_map::Entry;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};

use forebay_channel::control::ChannelId;
use forebay_direct::Record;
use forebay_fuse::abi::Handle;
use forebay_types::InodeId;
use nix::libc::{O_ACCMODE, O_APPEND, O_DSYNC, O_RDONLY, O_RDWR, O_WRONLY};
use rustc_hash::FxHashMap;

use super::Refusal;
use crate::fuse::inflight_ranges::{InflightGuard, InflightRanges};
use crate::fuse::kernel::lock;
use crate::restart::state::SavedFile;

/// Every READ and WRITE takes one of these locks.
const PARTS: usize = 16;
/// Marks are kept after the last close, because programs create a file and open it again. A part of the table drops
/// those of closed files after this many closes.
const CLOSES_PER_SWEEP: usize = 1024;
const INFINITE: u64 = u64::MAX;

/// An open file description.
pub(in crate::fuse) type OpenId = (InodeId, Handle);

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
#[derive(Clone, Copy, PartialEq, Eq)]
enum Resize {
    None,
    Running,
    /// The kernel sets its size and drops pages only when this thread runs again.
    Answered(u32),
}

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
}

impl OpenFile {
    /// The kernel has no page from here on.
    fn uncached_from(&self) -> u64 {
        if self.has_old_pages { INFINITE } else { self.mark }
    }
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
}

/// A table of the files that are open, and of new files that were closed lately.
pub(in crate::fuse) struct OpenFiles {
    parts: [Mutex<Part>; PARTS],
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
        Self { parts: Default::default(), page_bytes }
    }

    fn part(&self, ino: InodeId) -> MutexGuard<'_, Part> {
        lock(&self.parts[ino.0 as usize % PARTS])
    }

    /// Records a handle with the flags of its `open`. `is_new`: the file has just been created, so it has no pages.
    /// Returns whether the open must have the kernel drop the file's pages.
    pub fn open(&self, (ino, handle): OpenId, flags: i32, is_new: bool) -> bool {
        let (mut part, access) = (self.part(ino), flags & O_ACCMODE);
        let may_bypass = access != O_RDONLY && flags & (O_APPEND | O_DSYNC) == 0;
        let file = part.files.entry(ino).or_insert_with(|| OpenFile {
            handles: FxHashMap::default(),
            writers: 0,
            mark: if is_new || may_bypass { 0 } else { INFINITE },
            has_old_pages: !is_new,
            resize: Resize::None,
            bypassed_end: 0,
        });
        let drops_pages = may_bypass && file.has_old_pages && file.mark == 0;
        // A resent OPEN finds its handle.
        if let Entry::Vacant(new) = file.handles.entry(handle.0) {
            new.insert(OpenHandle { access, channels: Vec::new(), drops_pages, note: None, opener: None });
            file.writers += usize::from(access != O_RDONLY);
        }
        drops_pages
    }

    /// Replaces the journal's record of a handle. Returns the earlier one, or `None` if the handle is not open.
    pub fn replace_note(&self, (ino, handle): OpenId, note: Option<Record>) -> Option<Option<Record>> {
        Some(std::mem::replace(&mut self.part(ino).files.get_mut(&ino)?.handles.get_mut(&handle.0)?.note, note))
    }

    pub fn set_opener(&self, (ino, handle): OpenId, thread: u32) {
        if let Some(open) = self.part(ino).files.get_mut(&ino).and_then(|file| file.handles.get_mut(&handle.0)) {
            open.opener = Some(thread);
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

    /// Whether a handle of the file can read, and so map it.
    pub fn has_readers(&self, ino: InodeId) -> bool {
        self.part(ino).files.get(&ino).is_some_and(|file| file.handles.values().any(|open| open.access != O_WRONLY))
    }

    /// The file of a handle, if that is open. This searches the whole table.
    pub fn file_of(&self, handle: Handle) -> Option<InodeId> {
        let has_it = |(ino, file): (&InodeId, &OpenFile)| file.handles.contains_key(&handle.0).then_some(*ino);
        self.parts.iter().find_map(|part| lock(part).files.iter().find_map(has_it))
    }

    /// Forgets a handle. Returns whether a channel had it, whose last write may be in flight.
    pub fn release(&self, (ino, handle): OpenId) -> bool {
        let mut part = self.part(ino);
        let Some(file) = part.files.get_mut(&ino) else { return false };
        let Some(released) = file.handles.remove(&handle.0) else { return false };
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
        !released.channels.is_empty()
    }

    /// Saves the files that are open. Their handles lose their channels.
    pub fn save(&self) -> Vec<SavedFile> {
        let mut saved = Vec::new();
        for part in &self.parts {
            saved.extend(lock(part).files.iter().filter(|(_, file)| !file.handles.is_empty()).map(|(ino, file)| {
                SavedFile {
                    ino: *ino,
                    handles: file.handles.iter().map(|(handle, open)| (*handle, open.access)).collect(),
                    uncached_from: if file.resize == Resize::None { file.uncached_from() } else { INFINITE },
                }
            }));
        }
        saved
    }

    pub fn restore(&self, files: Vec<SavedFile>) {
        for SavedFile { ino, handles, uncached_from } in files {
            let open = |(handle, access)| {
                (handle, OpenHandle { access, channels: Vec::new(), drops_pages: false, note: None, opener: None })
            };
            let file = OpenFile {
                writers: handles.iter().filter(|(_, access)| *access != O_RDONLY).count(),
                handles: handles.into_iter().map(open).collect(),
                mark: uncached_from,
                has_old_pages: false,
                resize: Resize::None,
                bypassed_end: 0,
            };
            self.part(ino).files.insert(ino, file);
        }
    }

    /// Records a READ or WRITE that ends at `end`. `is_write_call`: it comes from a system call that writes, which the
    /// kernel has ordered after any earlier truncation.
    pub fn cover(&self, ino: InodeId, end: u64, is_write_call: bool) {
        if let Some(file) = self.part(ino).files.get_mut(&ino) {
            file.mark = file.mark.max(end.checked_next_multiple_of(self.page_bytes).unwrap_or(INFINITE));
            if is_write_call && file.resize != Resize::Running {
                file.resize = Resize::None;
            }
        }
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
