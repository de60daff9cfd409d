//! Translates FUSE requests into calls to the client library, and the results into replies.
//!
//! [`front`] implements the filesystem trait that the FUSE session calls. Each group of operations has a module
//! ([`names`], [`attributes`], [`io`], [`reads`], [`directories`], [`xattrs`], [`locks`]), and [`convert`] maps between
//! FUSE and Forebay types. [`channel`] serves the reads and writes that bypass the kernel.
//!
//! The kernel checks permissions with the caller's full credentials (`default_permissions`), and the shard checks again
//! with the ids and groups it receives. The kernel may cache what the client caches under a lease ([`kernel`]).
//! Attributes, pages and dentries in delegated directories stay cached until invalidated; other dentries get a short
//! timeout. Writes go straight to the client, which uses write-back or write-through. Locks go to the shards. Access
//! times reflect only requests that reach the daemon, not page cache hits.
//!
//! The kernel alone does not handle some races between applications. [`second_tries`] closes those on dentries;
//! [`appenders`], [`refills`] and [`under_way`] close those on pages. `tests/tests/races.rs` exercises them.

mod absent;
mod appenders;
mod attributes;
mod channel;
mod complaints;
pub(crate) mod convert;
mod directories;
mod front;
mod groups;
mod io;
mod kernel;
mod killed;
mod locks;
mod names;
mod reads;
mod refills;
mod second_tries;
pub(crate) mod session;
mod under_way;
mod xattrs;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use forebay_client::{ClientError, Filesystem};
use forebay_fuse::abi::{Caller, Handle};
use forebay_types::Cred;

pub use channel::{Channels, FrozenFile, FrozenFiles};
pub use session::FuseSession;

/// State shared by all operations: the filesystem, and what is kept between requests.
struct Ops {
    fs: Filesystem,
    listings: directories::Listings,
    groups: groups::GroupCache,
    absent: absent::Absent,
    appenders: Arc<appenders::Appenders>,
    killed: killed::Killed,
    second_tries: second_tries::SecondTries,
    kernel: Arc<kernel::Kernel>,
    /// Applications' writes and truncations in flight. The kernel has already copied the data into its pages, so a page
    /// that it drops and rereads meanwhile must include the write.
    writes: under_way::UnderWay,
    refills: refills::Refills,
    open_files: channel::open_files::OpenFiles,
    last_handle: AtomicU64,
}

impl Ops {
    fn new(fs: Filesystem, runtime: tokio::runtime::Handle) -> Self {
        let kernel = kernel::Kernel::new(fs.clone(), runtime);
        Self {
            open_files: channel::open_files::OpenFiles::new(kernel.pages.page_bytes),
            kernel,
            fs,
            listings: directories::Listings::default(),
            groups: groups::GroupCache::default(),
            absent: absent::Absent::default(),
            appenders: Arc::default(),
            killed: killed::Killed::default(),
            second_tries: second_tries::SecondTries::default(),
            writes: under_way::UnderWay::default(),
            refills: refills::Refills::default(),
            last_handle: AtomicU64::new(0),
        }
    }

    /// The caller's credentials, including the supplementary groups that FUSE does not send.
    fn cred(&self, caller: Caller) -> Cred {
        Cred { uid: caller.uid, gid: caller.gid, groups: self.groups.of(caller) }
    }

    /// Allocates a handle for an opened file. The lowest bit records whether it is writable.
    fn new_handle(&self, writes: bool) -> Handle {
        Handle((self.last_handle.fetch_add(1, Ordering::Relaxed) + 1) << 1 | u64::from(writes))
    }
}

/// Whether the handle is open for writing.
fn writes(handle: Handle) -> bool {
    handle.0 & 1 != 0
}

/// Result of an operation.
type Outcome<T> = Result<T, ClientError>;
