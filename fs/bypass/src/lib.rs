//! `libforebay_bypass.so`: the preload library ([`preload`]) and the C API ([`api`], `include/forebay.h`).
//!
//! Both move file data through shared-memory channels to the client daemon, and use the kernel whenever they cannot.
//! The library runs inside arbitrary programs, also in signal handlers. So it has no `std`, no allocator, no locks and
//! no threads, and it keeps no descriptor.
//!
//! `build.rs` compiles this source into the shared library with `--cfg shared_library`. Without that flag no symbol is
//! exported, so the unit tests keep libc's `read` and `write`.
#![no_std]

#[cfg(test)]
extern crate std;

pub mod api;
mod connection;
mod glibc;
pub mod preload;

/// Linux transfers no more than this in one call.
const MAX_TRANSFER_BYTES: usize = 0x7fff_f000;

#[cfg(shared_library)]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    use forebay_channel::sys;

    let message = b"libforebay_bypass.so: internal error; run the program with FOREBAY_BYPASS=0\n";
    // SAFETY: the pointer and the length are those of `message`.
    let _ = unsafe { sys::call(sys::SYS_write, [2, message.as_ptr() as usize, message.len()]) };
    glibc::abort()
}
