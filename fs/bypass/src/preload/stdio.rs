//! Large `fwrite` calls. glibc's stdio makes its system calls itself, so replacing `write` does not reach them.
//!
//! The stream is flushed first. That makes glibc forget the file position that it has cached, so the stream continues
//! wherever the bypassed write leaves the descriptor.

use core::ffi::{CStr, c_void};

use super::buffers::Buffers;
use super::position::At;
use super::{Attempt, Symbol, next, write};
use crate::glibc;

/// The flags that glibc's `FILE` starts with. Its `ferror` macro made the error bit a part of the ABI.
type File = i32;
const ERROR_SEEN: i32 = 0x20;

type Fwrite = unsafe extern "C" fn(*const u8, usize, usize, *mut File) -> usize;

unsafe extern "C" {
    fn fileno(stream: *mut File) -> i32;
    fn fflush(stream: *mut File) -> i32;
    fn flockfile(stream: *mut File);
    fn funlockfile(stream: *mut File);
    fn fwide(stream: *mut File, mode: i32) -> i32;
    fn __fpending(stream: *mut File) -> usize;
    fn __fwritable(stream: *mut File) -> i32;
}

/// Replaces libc's `fwrite`.
///
/// # Safety
/// The arguments must be valid for libc's function.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn fwrite(data: *const u8, size: usize, count: usize, stream: *mut File) -> usize {
    // SAFETY: the caller vouches for the arguments.
    unsafe { write_items(following(Symbol::fwrite, c"fwrite"), data, (size, count), stream) }
}

/// Replaces libc's `fwrite_unlocked`.
///
/// # Safety
/// The arguments must be valid for libc's function.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub unsafe extern "C" fn fwrite_unlocked(data: *const u8, size: usize, count: usize, stream: *mut File) -> usize {
    // SAFETY: the caller vouches for the arguments.
    unsafe { write_items(following(Symbol::fwrite_unlocked, c"fwrite_unlocked"), data, (size, count), stream) }
}

/// The next definition of one of the two functions. No system call could stand in for it.
fn following(symbol: Symbol, name: &CStr) -> Fwrite {
    let found = next::definition(symbol).unwrap_or_else(|| glibc::next_definition(name));
    // SAFETY: glibc has both functions, with this signature.
    unsafe { core::mem::transmute::<*mut c_void, Fwrite>(found) }
}

/// # Safety
/// As for [`fwrite`].
unsafe fn write_items(next: Fwrite, data: *const u8, (size, count): (usize, usize), stream: *mut File) -> usize {
    let len = size.checked_mul(count).filter(|len| *len >= write::MIN_WRITE_BYTES && glibc::is_bypass_enabled());
    // SAFETY: the caller vouches for the arguments, and the rest of a short write lies inside the data.
    unsafe {
        match len.and_then(|len| Some((len, attempt(data, len, stream)?))) {
            None => next(data, size, count, stream),
            Some((len, Ok(done))) if done == len => count,
            Some((len, Ok(done))) => (done + next(data.add(done), 1, len - done, stream)) / size,
            Some((_, Err(errno))) => {
                glibc::with_errno(Err(errno));
                0
            }
        }
    }
}

/// # Safety
/// As for [`fwrite`].
unsafe fn attempt(data: *const u8, len: usize, stream: *mut File) -> Attempt {
    // SAFETY: the caller vouches for the data and the stream. The stream's flags are changed under its lock.
    unsafe {
        let (memory, errno) = (Buffers::One(data.cast_mut(), len).checked()?, glibc::errno());
        // A stream in memory has no descriptor.
        let fd = fileno(stream);
        glibc::set_errno(errno);
        let status = write::qualifying_file(fd).filter(|_| __fwritable(stream) != 0 && fwide(stream, -1) < 0)?;
        // A thread may be cancelled in a flush that writes, and must not hold the lock then.
        if fflush(stream) != 0 {
            return Some(Err(glibc::errno()));
        }
        flockfile(stream);
        let is_flushed = __fpending(stream) == 0 && fflush(stream) == 0;
        let attempt = if is_flushed { write::carry_out(fd, &status, &memory, At::Position) } else { None };
        if let Some(Err(_)) = attempt {
            *stream |= ERROR_SEEN;
        }
        funlockfile(stream);
        attempt
    }
}
