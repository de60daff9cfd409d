//! The libc functions that the library replaces. Each tries the bypass, and otherwise calls the next definition.
//!
//! Every descriptor is a real one and its position stays in the kernel, so `dup`, `fork`, `exec` and descriptor passing
//! need no code here. `close` is only a hint: programs also close descriptors in ways that no library sees.

mod buffers;
mod hints;
mod large_read;
mod next;
mod page_cache;
mod position;
mod read;
mod slots;
mod stdio;
mod write;

use core::ffi::{c_char, c_void};

use forebay_channel::sys::{self, Errno};

use crate::glibc;
use buffers::Buffers;
pub use buffers::IoVector;
use position::At;
pub use stdio::{fwrite, fwrite_unlocked};

/// The result of a call that the library carried out itself, or `None` if it did nothing.
type Attempt = Option<Result<usize, Errno>>;

/// AddressSanitizer's default options. Without this one, it refuses to start when another library is preloaded, in case
/// that library hides its allocator.
#[cfg_attr(shared_library, unsafe(no_mangle))]
pub extern "C" fn __asan_default_options() -> *const c_char {
    c"verify_asan_link_order=0".as_ptr()
}

/// Defines each function from its bypass attempt and from the system call that stands in while its next definition is
/// unknown.
macro_rules! interpose {
    ($([$($name:ident),+] $arguments:tt -> $result:ty { $attempt:expr, else $call:ident $raw:tt })*) => {
        #[allow(non_camel_case_types, reason = "the variants are libc's names")]
        #[derive(Clone, Copy)]
        enum Symbol {
            $($($name,)+)*
            fwrite,
            fwrite_unlocked,
            pthread_testcancel,
        }

        /// The names of the symbols, each ending in NUL.
        const NAMES: &[&str] = &[$($(concat!(stringify!($name), "\0"),)+)* "fwrite\0", "fwrite_unlocked\0", "pthread_testcancel\0"];

        $($(interpose!(@one $name $arguments -> $result { $attempt, else $call $raw });)+)*
    };
    (@one $name:ident($($argument:ident: $type:ty),*) -> $result:ty { $attempt:expr, else $call:ident [$($raw:expr),*] }) => {
        #[doc = concat!("Replaces libc's `", stringify!($name), "`.")]
        ///
        /// # Safety
        /// The arguments must be valid for libc's function.
        #[cfg_attr(shared_library, unsafe(no_mangle))]
        #[allow(clippy::unnecessary_cast, reason = "the types differ from function to function")]
        pub unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // SAFETY: the arguments are valid for libc's function, and the next definition has the same signature.
            unsafe {
                let result = match ($attempt, next::definition(Symbol::$name)) {
                    (Some(result), _) => result,
                    (None, Some(next)) => {
                        let next = core::mem::transmute::<*mut c_void, unsafe extern "C" fn($($type),*) -> $result>(next);
                        return next($($argument),*);
                    }
                    (None, None) => sys::call(sys::$call, [$($raw as usize),*]),
                };
                glibc::with_errno(result) as $result
            }
        }
    };
}

interpose! {
    [read](fd: i32, buffer: *mut u8, len: usize) -> isize {
        read::attempt(fd, Buffers::One(buffer, len), At::Position), else SYS_read[fd, buffer, len]
    }
    // With too small a buffer, glibc's function reports the overflow and aborts.
    [__read_chk](fd: i32, buffer: *mut u8, len: usize, capacity: usize) -> isize {
        if len <= capacity { read::attempt(fd, Buffers::One(buffer, len), At::Position) } else { None },
        else SYS_read[fd, buffer, len.min(capacity)]
    }
    [pread, pread64](fd: i32, buffer: *mut u8, len: usize, offset: i64) -> isize {
        read::attempt(fd, Buffers::One(buffer, len), At::Offset(offset)), else SYS_pread64[fd, buffer, len, offset]
    }
    [__pread_chk, __pread64_chk](fd: i32, buffer: *mut u8, len: usize, offset: i64, capacity: usize) -> isize {
        if len <= capacity { read::attempt(fd, Buffers::One(buffer, len), At::Offset(offset)) } else { None },
        else SYS_pread64[fd, buffer, len.min(capacity), offset]
    }
    [readv](fd: i32, vector: *const IoVector, count: i32) -> isize {
        read::attempt(fd, Buffers::Many(vector, count), At::Position), else SYS_readv[fd, vector, count]
    }
    [preadv, preadv64](fd: i32, vector: *const IoVector, count: i32, offset: i64) -> isize {
        read::attempt(fd, Buffers::Many(vector, count), At::Offset(offset)), else SYS_preadv[fd, vector, count, offset]
    }
    [preadv2, preadv64v2](fd: i32, vector: *const IoVector, count: i32, offset: i64, flags: i32) -> isize {
        if flags == 0 { read::attempt(fd, Buffers::Many(vector, count), At::either(offset)) } else { None },
        else SYS_preadv2[fd, vector, count, offset, 0, flags]
    }
    [write](fd: i32, buffer: *mut u8, len: usize) -> isize {
        write::attempt(fd, Buffers::One(buffer, len), At::Position), else SYS_write[fd, buffer, len]
    }
    [pwrite, pwrite64](fd: i32, buffer: *mut u8, len: usize, offset: i64) -> isize {
        write::attempt(fd, Buffers::One(buffer, len), At::Offset(offset)), else SYS_pwrite64[fd, buffer, len, offset]
    }
    [writev](fd: i32, vector: *const IoVector, count: i32) -> isize {
        write::attempt(fd, Buffers::Many(vector, count), At::Position), else SYS_writev[fd, vector, count]
    }
    [pwritev, pwritev64](fd: i32, vector: *const IoVector, count: i32, offset: i64) -> isize {
        write::attempt(fd, Buffers::Many(vector, count), At::Offset(offset)), else SYS_pwritev[fd, vector, count, offset]
    }
    [pwritev2, pwritev64v2](fd: i32, vector: *const IoVector, count: i32, offset: i64, flags: i32) -> isize {
        if flags == 0 { write::attempt(fd, Buffers::Many(vector, count), At::either(offset)) } else { None },
        else SYS_pwritev2[fd, vector, count, offset, 0, flags]
    }
    [close](fd: i32) -> i32 {
        read::forget(fd), else SYS_close[fd]
    }
}
