//! The functions that the library takes from glibc, all of which exist in version 2.17.

use core::ffi::{CStr, c_char, c_void};
use core::sync::atomic::{AtomicU8, Ordering};

use forebay_channel::sys::Errno;

unsafe extern "C" {
    #[cfg(shared_library)]
    pub safe fn abort() -> !;
    pub safe fn pthread_self() -> usize;
    safe fn __errno_location() -> *mut i32;
    fn getenv(name: *const c_char) -> *const c_char;
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
}

// The linker would otherwise choose `dlsym@GLIBC_2.34`.
#[cfg(all(shared_library, target_arch = "x86_64"))]
core::arch::global_asm!(".symver dlsym, dlsym@GLIBC_2.2.5");
#[cfg(all(shared_library, target_arch = "aarch64"))]
core::arch::global_asm!(".symver dlsym, dlsym@GLIBC_2.17");

/// Returns the definition of a function that follows this library's in the search order, or null.
pub fn next_definition(name: &CStr) -> *mut c_void {
    const RTLD_NEXT: *mut c_void = usize::MAX as *mut c_void;
    // SAFETY: `name` is a C string.
    unsafe { dlsym(RTLD_NEXT, name.as_ptr()) }
}

/// This thread's `errno`.
pub fn errno() -> Errno {
    // SAFETY: glibc returns the address of this thread's `errno`.
    unsafe { __errno_location().read() }
}

/// Sets this thread's `errno`.
pub fn set_errno(errno: Errno) {
    // SAFETY: as in `errno`.
    unsafe { __errno_location().write(errno) };
}

/// Converts a result to libc's convention: the count, or -1 and `errno`.
pub fn with_errno(result: Result<usize, Errno>) -> isize {
    result.map(usize::cast_signed).unwrap_or_else(|errno| {
        set_errno(errno);
        -1
    })
}

/// Whether `FOREBAY_BYPASS` leaves the library on. The variable is read once.
pub fn is_bypass_enabled() -> bool {
    const UNKNOWN: u8 = 0;
    const ON: u8 = 1;
    const OFF: u8 = 2;
    static SWITCH: AtomicU8 = AtomicU8::new(UNKNOWN);

    if SWITCH.load(Ordering::Relaxed) == UNKNOWN {
        // SAFETY: the name is a C string.
        let value = unsafe { getenv(c"FOREBAY_BYPASS".as_ptr()) };
        // SAFETY: `getenv` returns null or a C string.
        let value = if value.is_null() { &[] } else { unsafe { CStr::from_ptr(value) }.to_bytes() };
        let is_off = ["0", "off", "no", "false"].iter().any(|off| value.eq_ignore_ascii_case(off.as_bytes()));
        SWITCH.store(if is_off { OFF } else { ON }, Ordering::Relaxed);
    }
    SWITCH.load(Ordering::Relaxed) == ON
}
