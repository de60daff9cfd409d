//! The definitions that the library's functions hide: libc's, or those of a tracing library that comes later.

use core::ffi::{CStr, c_void};
use core::ptr::null_mut;
use core::sync::atomic::{AtomicBool, AtomicPtr, Ordering};

use super::{NAMES, Symbol};
use crate::glibc;

static DEFINITIONS: [AtomicPtr<c_void>; NAMES.len()] = [const { AtomicPtr::new(null_mut()) }; NAMES.len()];
static IS_LOOKED_UP: AtomicBool = AtomicBool::new(false);

/// `dlsym` frees the text that `dlerror` has returned or would return, and is not safe in a signal handler. So it runs
/// when the library is loaded, and `build.rs` puts this initialiser before those of other libraries.
#[cfg(shared_library)]
#[used]
#[unsafe(link_section = ".init_array")]
static AT_LOAD: extern "C" fn() = look_up;

extern "C" fn look_up() {
    if !IS_LOOKED_UP.load(Ordering::Relaxed) && !IS_LOOKED_UP.swap(true, Ordering::Relaxed) {
        // `read` comes last, so its success clears the error of a name that an old glibc lacks.
        for (name, definition) in NAMES.iter().zip(&DEFINITIONS).rev() {
            let found = CStr::from_bytes_with_nul(name.as_bytes()).map_or(null_mut(), glibc::next_definition);
            definition.store(found, Ordering::Release);
        }
    }
}

/// Returns the next definition of a function; `None` if there is none, or while another call is looking it up.
pub(super) fn definition(symbol: Symbol) -> Option<*mut c_void> {
    // Only one library can be initialised first, and before glibc 2.34 that is libpthread.
    look_up();
    Some(DEFINITIONS[symbol as usize].load(Ordering::Acquire)).filter(|found| !found.is_null())
}

/// Acts on a pending `pthread_cancel`, as `read` and `write` must. The caller may hold nothing that needs dropping.
pub(super) fn cancellation_point() {
    if let Some(test_cancel) = definition(Symbol::pthread_testcancel) {
        // SAFETY: this is the signature of `pthread_testcancel`.
        unsafe { core::mem::transmute::<*mut c_void, unsafe extern "C" fn()>(test_cancel)() };
    }
}
