//! A channel of the C API: registered files, outstanding requests, and the fallback to system calls.

use core::mem::ManuallyDrop;

use forebay_channel::control::ChannelId;
use forebay_channel::entry::{self, NO_ACCESS_TIME, Operation, Outcome, is_valid_range};
use forebay_channel::sys::{self, Deadline, Descriptor, Errno, Status};
use forebay_channel::{RING_ENTRIES, Submitter};

use super::allocator::{ALIGNMENT, Allocator};
use super::{Completion, READ, Request, Stats, WRITE};
use crate::connection::{CHECK_INTERVAL_MS, Connection, allows_reads, allows_writes};
use crate::{MAX_TRANSFER_BYTES, glibc};

const DEPTH: usize = RING_ENTRIES as usize;
/// The most files registered at a time.
const MAX_FILES: usize = 1024;

/// A registered descriptor.
#[derive(Clone, Copy)]
struct File {
    fd: i32,
    device: [u32; 2],
    inode: u64,
    handle: u64,
    /// How reads go through the channel, if they may, and their flags.
    read: Option<(Operation, u32)>,
    may_write: bool,
}

impl File {
    /// Fails if the application has closed the descriptor, whose number may belong to another file by now.
    fn check(&self) -> Result<(), Errno> {
        let status = Status::of(self.fd)?;
        if (status.device, status.inode) == (self.device, self.inode) { Ok(()) } else { Err(sys::EBADF) }
    }
}

/// What it takes to attach a channel to the next daemon of its mount.
struct Attachment {
    memfd: ManuallyDrop<Descriptor>,
    /// The device and the inode of the memfd. An application may close descriptors that it does not know.
    identity: ([u32; 2], u64),
    mount_device: [u32; 2],
    next_attempt: Deadline,
}

impl Attachment {
    fn has_memfd(&self) -> bool {
        Status::of(self.memfd.number()).is_ok_and(|status| (status.device, status.inode) == self.identity)
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        if self.has_memfd() {
            // SAFETY: nothing uses the field after this.
            unsafe { ManuallyDrop::drop(&mut self.memfd) };
        }
    }
}

pub struct Channel {
    connection: Connection,
    /// `None` if the channel has never been attached.
    attachment: Option<Attachment>,
    data_bytes: usize,
    allocator: Allocator,
    /// The dataset mount of this channel's daemon, once a file of it has been registered.
    dataset_device: Option<[u32; 2]>,
    files: [Option<File>; MAX_FILES],
    /// Requests in the ring, by tag.
    pending: [Option<Request>; DEPTH],
    next_tag: usize,
    /// A queue of completions that the application has not taken.
    finished: [Completion; DEPTH],
    first_finished: usize,
    finished_count: usize,
    check_daemon_at: Deadline,
    stats: Stats,
}

impl Channel {
    /// Creates a channel. If the mount of `fd` does not attach it, it serves every request through the kernel.
    pub fn new(fd: i32, data_bytes: usize) -> Result<Self, Errno> {
        let data_bytes = data_bytes.checked_next_multiple_of(ALIGNMENT).ok_or(sys::EINVAL)?;
        let status = Status::of(fd)?;
        let may_attach = status.may_be_fuse() && glibc::is_bypass_enabled();
        let (mut ring, memfd) = Submitter::create(data_bytes, true)?;
        let id = may_attach.then(|| ChannelId::attach(fd, memfd.number(), true).ok()).flatten();
        if id.is_none() {
            ring.close();
        }
        let attachment = id.and_then(|_| Status::of(memfd.number()).ok()).map(|own| Attachment {
            memfd: ManuallyDrop::new(memfd),
            identity: (own.device, own.inode),
            mount_device: status.device,
            next_attempt: Deadline::after_ms(0),
        });
        Ok(Self {
            attachment,
            connection: Connection { ring, id: id.unwrap_or(ChannelId::NONE) },
            data_bytes,
            allocator: Allocator::new(data_bytes as u32),
            dataset_device: None,
            files: [None; MAX_FILES],
            pending: [None; DEPTH],
            next_tag: 0,
            finished: [Completion::default(); DEPTH],
            first_finished: 0,
            finished_count: 0,
            check_daemon_at: Deadline::after_ms(0),
            stats: Stats::default(),
        })
    }

    pub fn allocate(&mut self, bytes: usize) -> Option<*mut u8> {
        self.allocator.allocate(bytes).map(|offset| self.connection.ring.data().wrapping_add(offset as usize))
    }

    pub fn free(&mut self, buffer: *mut u8) -> Result<(), Errno> {
        self.offset_of(buffer, 1).is_some_and(|offset| self.allocator.free(offset)).then_some(()).ok_or(sys::EINVAL)
    }

    /// The offset of a buffer that lies wholly in the data area.
    fn offset_of(&self, buffer: *mut u8, len: u64) -> Option<u32> {
        let offset = buffer.addr().checked_sub(self.connection.ring.data().addr())?;
        (offset.checked_add(len as usize)? <= self.data_bytes).then_some(offset as u32)
    }

    pub fn register(&mut self, fd: i32) -> Result<usize, Errno> {
        let index = self.files.iter().position(Option::is_none).ok_or(sys::EMFILE)?;
        self.files[index] = Some(self.bind(fd)?);
        Ok(index)
    }

    fn bind(&mut self, fd: i32) -> Result<File, Errno> {
        let (status, flags) = (Status::of(fd)?, sys::open_flags(fd)?);
        if !status.is_regular() {
            return Err(sys::EINVAL);
        }
        let mut file = File { fd, device: status.device, inode: status.inode, handle: 0, read: None, may_write: false };
        if status.may_be_fuse()
            && !self.connection.ring.is_closed()
            && self.dataset_device != Some(status.device)
            && let Ok(binding) = self.connection.id.bind(fd)
            && binding.attached
        {
            if binding.dataset {
                self.dataset_device = Some(status.device);
            } else {
                let read_flags = if flags & sys::O_NOATIME != 0 { NO_ACCESS_TIME } else { 0 };
                file.read = allows_reads(flags).then_some((Operation::Read, read_flags));
                (file.handle, file.may_write) = (binding.handle, allows_writes(flags));
            }
        }
        if self.dataset_device == Some(status.device) {
            file.read = allows_reads(flags).then_some((Operation::ReadFrozen, 0));
        }
        Ok(file)
    }

    /// Attaches a channel that has lost its daemon to the next one, and binds its files again. Tries once a second.
    fn attach_again(&mut self) -> Option<()> {
        let is_idle = self.connection.ring.is_closed() && self.connection.ring.outstanding() == 0;
        let attachment = self.attachment.as_mut().filter(|it| is_idle && it.next_attempt.has_passed())?;
        attachment.next_attempt = Deadline::after_ms(CHECK_INTERVAL_MS);
        let is_on_mount =
            |file: &&File| file.read.is_some() || file.may_write || file.device == attachment.mount_device;
        let fd = self.files.iter().flatten().filter(is_on_mount).find(|file| file.check().is_ok())?.fd;
        self.stats.system_calls += 4;
        // The previous daemon may not have let go of the rings yet.
        if !attachment.has_memfd() || self.connection.is_served(fd) {
            return None;
        }
        self.connection.ring.reopen();
        self.connection.id = ChannelId::attach(fd, attachment.memfd.number(), true)
            .inspect_err(|_| self.connection.ring.close())
            .ok()?;
        for index in 0..MAX_FILES {
            let Some(file) = self.files[index] else { continue };
            let bound = file.check().and_then(|()| self.bind(file.fd));
            self.files[index] = Some(bound.unwrap_or(File { read: None, may_write: false, ..file }));
        }
        // If that daemon has died too, files may be unbound, and no request would use the rings and notice.
        if !self.connection.is_served(fd) {
            self.connection.ring.close();
        }
        Some(())
    }

    pub fn unregister(&mut self, index: i32) -> Result<(), Errno> {
        self.file(index)?;
        if self.connection.ring.outstanding() > 0 && self.pending.iter().flatten().any(|request| request.file == index)
        {
            return Err(sys::EBUSY);
        }
        self.files[index as usize] = None;
        Ok(())
    }

    fn file(&self, index: i32) -> Result<File, Errno> {
        self.files.get(index as usize).copied().flatten().ok_or(sys::EBADF)
    }

    /// Requests whose completions the application has not taken.
    fn unclaimed(&self) -> usize {
        self.connection.ring.outstanding() as usize + self.finished_count
    }

    /// Starts as many requests as the queue has room for, and returns their number.
    ///
    /// # Safety
    /// Each request's buffer must be valid for its length and direction until the request completes.
    pub unsafe fn submit(&mut self, requests: &[Request]) -> usize {
        let requests = &requests[..requests.len().min(DEPTH - self.unclaimed())];
        self.attach_again();
        if self.connection.ring.outstanding() == 0 {
            self.check_daemon_at = Deadline::after_ms(CHECK_INTERVAL_MS);
        }
        for request in requests {
            let request = Request { length: request.length.min(MAX_TRANSFER_BYTES as u64), ..*request };
            if self.send(request).is_none() {
                self.finish_through_kernel(request, 0);
            }
        }
        self.connection.ring.notify();
        requests.len()
    }

    /// Puts a request into the ring, if it may take that path.
    fn send(&mut self, request: Request) -> Option<()> {
        let Request { offset, length, .. } = request;
        let file = self.file(request.file).ok().filter(|_| length > 0 && is_valid_range(offset, length))?;
        let (operation, flags) = match request.op {
            READ => file.read?,
            WRITE if file.may_write => (Operation::Write, 0),
            _ => return None,
        };
        let (inode, handle, buffer) = (file.inode, file.handle, self.offset_of(request.buffer, length)?);
        let tag = (self.next_tag..DEPTH).chain(0..self.next_tag).find(|tag| self.pending[*tag].is_none())?;
        let entry = entry::Request { operation, flags, inode, handle, offset, len: length as u32, buffer };
        self.connection.ring.submit(tag as u64, &entry).ok()?;
        (self.pending[tag], self.next_tag) = (Some(request), (tag + 1) % DEPTH);
        Some(())
    }

    /// Carries out the rest of a request, after `done` bytes, with a system call.
    fn finish_through_kernel(&mut self, request: Request, done: usize) {
        let result = self.system_call(request, done);
        self.stats.kernel_bytes += result.unwrap_or(0) as u64;
        self.finish(request, result.map(|len| done + len));
    }

    fn system_call(&mut self, request: Request, done: usize) -> Result<usize, Errno> {
        let call = match request.op {
            READ => sys::SYS_pread64,
            WRITE => sys::SYS_pwrite64,
            _ => return Err(sys::EINVAL),
        };
        let file = self.file(request.file)?;
        self.stats.system_calls += 2;
        file.check()?;
        let (buffer, len) = (request.buffer.wrapping_add(done) as usize, request.length as usize - done);
        // SAFETY: the caller of `submit` vouches for the buffer.
        unsafe { sys::call(call, [file.fd as usize, buffer, len, (request.offset as usize).wrapping_add(done)]) }
    }

    fn finish(&mut self, request: Request, result: Result<usize, Errno>) {
        let result = result.map_or_else(|errno| -i64::from(errno), |len| len as i64);
        self.finished[(self.first_finished + self.finished_count) % DEPTH] =
            Completion { user_data: request.user_data, result };
        self.finished_count += 1;
    }

    fn collect(&mut self) {
        while let Some((tag, outcome)) = self.connection.ring.collect() {
            let Some(request) = self.pending.get_mut(tag as usize).and_then(Option::take) else { continue };
            match outcome {
                Outcome::Done(len) => {
                    self.stats.channel_bytes += u64::from(len);
                    if request.op == WRITE && u64::from(len) < request.length {
                        self.finish_through_kernel(request, len as usize);
                    } else {
                        self.finish(request, Ok(len as usize));
                    }
                }
                Outcome::Refused => self.finish_through_kernel(request, 0),
                Outcome::Failed(errno) => self.finish(request, Err(errno)),
            }
        }
    }

    /// Once a second while requests are outstanding: if the daemon is gone, hands them to the kernel.
    fn check_daemon(&mut self) {
        if self.connection.ring.outstanding() == 0 || !self.check_daemon_at.has_passed() {
            return;
        }
        let file = self.pending.iter().flatten().find_map(|request| self.file(request.file).ok());
        self.stats.system_calls += 1;
        if !file.is_some_and(|file| self.connection.is_served(file.fd)) {
            self.collect();
            self.connection.ring.close();
            for tag in 0..DEPTH {
                if let Some(request) = self.pending[tag].take() {
                    self.finish_through_kernel(request, 0);
                }
            }
        }
        self.check_daemon_at = Deadline::after_ms(CHECK_INTERVAL_MS);
    }

    /// Waits until `count` completions can be taken, all requests are complete, or the deadline passes.
    pub fn wait(&mut self, count: usize, deadline: Option<Deadline>) {
        loop {
            self.collect();
            self.check_daemon();
            let missing = count.min(self.unclaimed()).saturating_sub(self.finished_count);
            if missing == 0 || deadline.is_some_and(Deadline::has_passed) {
                return;
            }
            let until = deadline.map_or(self.check_daemon_at, |deadline| deadline.min(self.check_daemon_at));
            self.connection.ring.wait(missing as u32, until);
        }
    }

    /// Takes the oldest completion.
    pub fn take_completion(&mut self) -> Option<Completion> {
        self.finished_count = self.finished_count.checked_sub(1)?;
        let completion = self.finished[self.first_finished];
        self.first_finished = (self.first_finished + 1) % DEPTH;
        Some(completion)
    }

    pub fn stats(&self) -> Stats {
        let ring = &self.connection.ring;
        let system_calls = self.stats.system_calls + ring.futex_calls();
        Stats { system_calls, attached: (!ring.is_closed()).into(), ..self.stats }
    }
}
