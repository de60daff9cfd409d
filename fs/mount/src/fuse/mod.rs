//! Translates FUSE requests into calls to the client library, and the results into replies.
//!
//! [`front`] implements the filesystem trait that the FUSE session calls. Each group of operations has a module
//! ([`names`], [`attributes`], [`io`], [`reads`], [`directories`], [`xattrs`], [`locks`]), and [`convert`] maps between
//! FUSE and Forebay types. [`channel`] serves the reads and writes that bypass the kernel.
//!
//! The kernel checks permissions with the caller's full credentials (`default_permissions`), and the shard checks again
//! with the ids and groups it receives. The kernel may cache what the client caches under a lease ([`kernel`]).
//! Attributes, pages and dentries in delegated or quiet directories stay cached until invalidated; other dentries get a
//! short timeout. Writes go straight to the client, which uses write-back or write-through. Locks go to the shards.
//! Access times reflect only requests that reach the daemon, not page cache hits.
//!
//! The kernel alone does not handle some races between applications. [`estale_retry`] closes those on dentries;
//! [`direct_io`], [`recent_page_reads`] and [`inflight_ranges`] close those on pages. `tests/tests/mount/races.rs` exercises them.

mod attributes;
mod channel;
pub(crate) mod connection;
pub(crate) mod convert;
mod direct_io;
mod directories;
mod error_log;
mod estale_retry;
mod flush;
pub(crate) mod front;
pub(crate) mod groups;
mod inflight_ranges;
mod io;
mod kernel;
mod killed;
mod locks;
mod mapped;
mod names;
mod negative_xattr_cache;
mod privileges;
mod programs;
mod reads;
mod recent_page_reads;
mod resent;
pub(crate) mod session;
mod workspace;
pub(crate) mod write_errors;
pub(crate) mod xattrs;

use std::sync::Arc;

use forebay_client::{ClientError, Filesystem};
use forebay_fuse::abi::{Caller, Handle};
use forebay_types::Cred;

pub use channel::{Channels, FrozenFile, FrozenFiles};
pub(crate) use locks::FrozenLocks;
pub(crate) use mapped::page_copy_limit_bytes;
pub use session::FuseSession;

/// Defines methods of a FUSE filesystem that return a fixed answer.
macro_rules! answer {
    ($answer:expr; $($name:ident($($type:ty),*) -> $out:ty;)*) => {
        $(async fn $name(&self, _: &Context, _: NodeId, $(_: $type),*) -> Result<$out, Errno> {
            $answer
        })*
    };
}
pub(crate) use answer;

/// State shared by all operations: the filesystem, and what is kept between requests.
struct Ops {
    fs: Filesystem,
    listings: directories::Listings,
    groups: groups::GroupCache,
    negative_xattr_cache: negative_xattr_cache::NegativeXattrCache,
    killed: killed::Killed,
    estale_retry: estale_retry::EstaleRetries,
    kernel: Arc<kernel::Kernel>,
    mapped: Arc<mapped::MappedFiles>,
    /// Applications' writes and truncations in flight. The kernel has already copied the data into its pages, so a page
    /// that it drops and rereads meanwhile must include the write.
    writes: inflight_ranges::InflightRanges,
    open_files: Arc<channel::open_files::OpenFiles>,
    write_errors: write_errors::WriteErrors,
    completed: resent::Completed,
    locks: locks::Locks,
    programs: programs::Programs,
}

impl Ops {
    fn new(fs: Filesystem, options: &crate::MountOptions, runtime: tokio::runtime::Handle) -> Self {
        let kernel = kernel::Kernel::new(fs.clone(), runtime);
        if let Some(limits) = &options.memory {
            kernel.limit_dentries(limits.dentries);
        }
        Self {
            open_files: kernel.open_files.clone(),
            mapped: mapped::MappedFiles::new(kernel.pages.clone(), options),
            kernel,
            fs,
            listings: directories::Listings::default(),
            groups: groups::GroupCache::default(),
            negative_xattr_cache: negative_xattr_cache::NegativeXattrCache::default(),
            killed: killed::Killed::default(),
            estale_retry: estale_retry::EstaleRetries::default(),
            writes: inflight_ranges::InflightRanges::default(),
            write_errors: write_errors::WriteErrors::default(),
            completed: resent::Completed::default(),
            locks: locks::Locks::default(),
            programs: programs::Programs::new(options.export),
        }
    }

    /// The caller's credentials, including the supplementary groups that FUSE does not send.
    fn cred(&self, caller: Caller) -> Cred {
        self.groups.cred(caller)
    }
}

/// The bit of a handle that is open for writing, but not for appending.
const AT_OFFSETS: u64 = 1 << 62;
/// The bit of a handle through which the kernel runs its file.
const RUNS: u64 = 1 << 61;
/// The bit of a handle that cannot read. No handle that 0.4.0 has opened has it.
const WRITE_ONLY: u64 = 1 << 60;

/// The handle that the request with this id opens with these flags. The lowest bit records whether it is writable.
fn handle_of(request: u64, flags: i32) -> Handle {
    let is_writable = convert::OpenMode::of(flags).write;
    let at_offsets = if is_writable && flags & nix::libc::O_APPEND == 0 { AT_OFFSETS } else { 0 };
    let runs = if flags & convert::FMODE_EXEC != 0 { RUNS } else { 0 };
    let write_only = if flags & nix::libc::O_ACCMODE == nix::libc::O_WRONLY { WRITE_ONLY } else { 0 };
    Handle(at_offsets | runs | write_only | request << 1 | u64::from(is_writable))
}

/// Whether the handle was opened for appending. Also true for every writable handle that 0.4.0 has opened.
pub(crate) fn appends(handle: Handle) -> bool {
    writes(handle) && handle.0 & AT_OFFSETS == 0
}

fn may_read(handle: Handle) -> bool {
    handle.0 & WRITE_ONLY == 0
}

/// Whether the handle is open for writing.
fn writes(handle: Handle) -> bool {
    handle.0 & 1 != 0
}

/// Whether reads with these open flags set the access time, which those of a backup do not. No mount option disables it,
/// because the purge and the tiering policy go by that time.
fn counts_as_access(flags: i32) -> bool {
    flags & nix::libc::O_NOATIME == 0
}

/// Result of an operation.
type Outcome<T> = Result<T, ClientError>;
