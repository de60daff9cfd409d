//! RDMA verbs behind a versioned C table, in a library that the daemons load at run time.
//!
//! This is the only crate that links libibverbs and librdmacm, so the daemons start on machines that have neither.
//! It holds no policy: each function is a few verbs calls. [`forebay_rdma::table`] states their contracts, which the
//! safety comments here rely on: handles come from this library and are still open, and pointers are valid.

mod connection;
mod memory;
mod queue;

use forebay_rdma::table::{Table, VERSION};

static TABLE: Table = Table {
    version: VERSION,
    devices: memory::devices,
    open_domain: memory::open_domain,
    close_domain: memory::close_domain,
    register: memory::register,
    deregister: memory::deregister,
    open: connection::open,
    close: connection::close,
    info: connection::info,
    bind: connection::bind,
    listen: connection::listen,
    resolve_address: connection::resolve_address,
    resolve_route: connection::resolve_route,
    create_queues: queue::create,
    connect: connection::connect,
    next_event: connection::next_event,
    post_send: queue::post_send,
    post_receive: queue::post_receive,
    poll: queue::poll,
    arm: queue::arm,
};

/// Returns the library's functions.
#[unsafe(no_mangle)]
pub extern "C" fn forebay_verbs_table() -> *const Table {
    &TABLE
}

/// The negative error number of the call that has just failed.
fn last_error() -> i32 {
    -std::io::Error::last_os_error().raw_os_error().filter(|number| *number > 0).unwrap_or(libc::EIO)
}

/// Converts a result that is 0, -1 with `errno` set, or an error number of either sign: providers use all of these.
fn status(result: i32) -> i32 {
    if result == -1 { last_error() } else { -result.saturating_abs() }
}

fn set_nonblocking(fd: i32) -> i32 {
    // SAFETY: the call takes no pointer.
    status(unsafe { libc::fcntl(fd, libc::F_SETFL, libc::O_NONBLOCK) })
}
