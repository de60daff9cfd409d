//! The C API. `include/forebay.h` is its reference, and states what each function requires of its caller.

mod allocator;
mod channel;

use core::ffi::{c_int, c_uint};
use core::mem::MaybeUninit;
use core::ptr::{NonNull, null_mut};

use forebay_channel::sys::{self, Deadline, Errno, Mapping};

use channel::Channel;

/// `FOREBAY_READ`.
const READ: u32 = 1;
/// `FOREBAY_WRITE`.
const WRITE: u32 = 2;

/// `struct forebay_request`.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Request {
    op: u32,
    file: i32,
    offset: u64,
    buffer: *mut u8,
    length: u64,
    user_data: u64,
}

/// `struct forebay_completion`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Completion {
    user_data: u64,
    result: i64,
}

/// `struct forebay_stats`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Stats {
    channel_bytes: u64,
    kernel_bytes: u64,
    system_calls: u64,
    attached: u64,
}

/// `forebay_channel`. It lives in memory that is zeroed in a forked child, where the channel itself is not mapped.
pub struct Handle {
    is_live: bool,
    channel: MaybeUninit<Channel>,
}

/// Calls `work` with the channel of a handle, and converts its result to a count or a negative error number.
///
/// # Safety
/// `handle` must be null or come from [`forebay_channel_create`], and no other thread may be using it.
unsafe fn with(handle: *mut Handle, work: impl FnOnce(&mut Channel) -> Result<usize, Errno>) -> c_int {
    // SAFETY: the caller vouches for the handle.
    let result = match unsafe { handle.as_mut() } {
        // SAFETY: the channel of a live handle is initialised.
        Some(handle) if handle.is_live => work(unsafe { handle.channel.assume_init_mut() }),
        _ => Err(sys::EBADF),
    };
    result.map_or_else(|errno| -errno, |count| count as c_int)
}

/// Creates a channel.
///
/// # Safety
/// `handle` must be null or writable.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_channel_create(fd: c_int, buffer_bytes: usize, handle: *mut *mut Handle) -> c_int {
    let create = || {
        let result = NonNull::new(handle).ok_or(sys::EINVAL)?;
        let mapping = Mapping::wiped_on_fork(size_of::<Handle>())?;
        let (new, channel) = (mapping.start().cast::<Handle>(), MaybeUninit::new(Channel::new(fd, buffer_bytes)?));
        // SAFETY: the mapping is large enough and aligned, and the caller vouches for `handle`.
        unsafe {
            new.write(Handle { is_live: true, channel });
            result.write(new.as_ptr());
        }
        core::mem::forget(mapping);
        Ok(0)
    };
    create().unwrap_or_else(|errno: Errno| -errno)
}

/// Waits for a channel's outstanding requests and frees it.
///
/// # Safety
/// `handle` must be null or an undestroyed channel that no other thread is using, and must not be used again.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_channel_destroy(handle: *mut Handle) {
    let Some(start) = NonNull::new(handle) else { return };
    // SAFETY: the caller gives up the handle, so its channel and its mapping can be dropped.
    unsafe {
        with(handle, |channel| {
            channel.wait(usize::MAX, None);
            core::ptr::drop_in_place(channel);
            Ok(0)
        });
        drop(Mapping::from_raw(start.cast(), size_of::<Handle>()));
    }
}

/// Allocates a buffer in a channel's data area.
///
/// # Safety
/// `handle` must be null or an undestroyed channel that no other thread is using.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_buffer_alloc(handle: *mut Handle, bytes: usize) -> *mut u8 {
    let mut buffer = None;
    let allocate = |channel: &mut Channel| {
        buffer = channel.allocate(bytes);
        Ok(0)
    };
    // SAFETY: the caller vouches for the handle.
    unsafe { with(handle, allocate) };
    buffer.unwrap_or(null_mut())
}

/// Frees a buffer.
///
/// # Safety
/// As for [`forebay_buffer_alloc`].
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_buffer_free(handle: *mut Handle, buffer: *mut u8) -> c_int {
    // SAFETY: the caller vouches for the handle.
    unsafe { with(handle, |channel| channel.free(buffer).map(|()| 0)) }
}

/// Registers an open file.
///
/// # Safety
/// As for [`forebay_buffer_alloc`].
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_register(handle: *mut Handle, fd: c_int) -> c_int {
    // SAFETY: the caller vouches for the handle.
    unsafe { with(handle, |channel| channel.register(fd)) }
}

/// Ends a registration.
///
/// # Safety
/// As for [`forebay_buffer_alloc`].
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_unregister(handle: *mut Handle, file: c_int) -> c_int {
    // SAFETY: the caller vouches for the handle.
    unsafe { with(handle, |channel| channel.unregister(file).map(|()| 0)) }
}

/// Starts a batch of requests.
///
/// # Safety
/// As for [`forebay_buffer_alloc`]. `requests` must be null or have `count` entries, whose buffers stay valid until they
/// complete.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_submit(handle: *mut Handle, requests: *const Request, count: c_uint) -> c_int {
    if requests.is_null() {
        return -sys::EINVAL;
    }
    // SAFETY: the caller vouches for the handle, the requests and their buffers.
    unsafe { with(handle, |channel| Ok(channel.submit(core::slice::from_raw_parts(requests, count as usize)))) }
}

/// Waits for completions.
///
/// # Safety
/// As for [`forebay_buffer_alloc`]. `completions` must be null or have room for `max` entries.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_wait(
    handle: *mut Handle,
    completions: *mut Completion,
    min: c_uint,
    max: c_uint,
    timeout_ms: c_int,
) -> c_int {
    if completions.is_null() || min > max {
        return -sys::EINVAL;
    }
    let wait = |channel: &mut Channel| {
        channel.wait(min as usize, u32::try_from(timeout_ms).ok().map(Deadline::after_ms));
        let mut count = 0;
        while count < max as usize
            && let Some(completion) = channel.take_completion()
        {
            // SAFETY: the caller vouches for `max` entries.
            unsafe { completions.add(count).write(completion) };
            count += 1;
        }
        Ok(count)
    };
    // SAFETY: the caller vouches for the handle.
    unsafe { with(handle, wait) }
}

/// Reports a channel's counters.
///
/// # Safety
/// As for [`forebay_buffer_alloc`]. `stats` must be null or writable.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn forebay_channel_stats(handle: *mut Handle, stats: *mut Stats) -> c_int {
    // SAFETY: the caller vouches for both pointers.
    unsafe {
        with(handle, |channel| {
            NonNull::new(stats).ok_or(sys::EINVAL)?.write(channel.stats());
            Ok(0)
        })
    }
}
