//! FUSE: the kernel's requests, translated to calls of the client library and back.
//!
//! Job: [`front`] is the filesystem that the FUSE session asks; one file says what each group of operations means
//! ([`names`], [`attributes`], [`io`], [`reads`], [`directories`], [`xattrs`], [`locks`]), and [`convert`] holds the words of both
//! sides against each other. [`channel`] serves the reads and writes that bypass the kernel.
//!
//! Semantics: the kernel checks permissions with everything it knows of the caller (`default_permissions`), the shard
//! again with the ids and groups it is told. What the client believes under its leases the kernel may believe too, and is
//! made to forget ([`kernel`]): attributes and pages until then, names for a moment at a time or, in delegated directories, until then. Writes go through to the
//! client at once, which writes them behind or through. Locks are asked of the shards. Last access is told by what reaches
//! us, so not by reads of pages the kernel has.
//!
//! Where programs race, what the kernel does by itself is not enough, and a small table each makes up for it: [`second_tries`] for names;
//! [`appenders`], [`refills`] and [`under_way`] for pages. `tests/tests/races.rs` has such programs.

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

/// What every operation has: the filesystem, and what is kept between requests.
struct Ops {
    fs: Filesystem,
    listings: directories::Listings,
    groups: groups::GroupCache,
    absent: absent::Absent,
    appenders: Arc<appenders::Appenders>,
    killed: killed::Killed,
    second_tries: second_tries::SecondTries,
    kernel: Arc<kernel::Kernel>,
    /// Writes and truncations of programs. The kernel has written bytes in its pages already: one that it drops and reads meanwhile must have them again.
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

    /// The caller's identity, with the supplementary groups that the kernel does not tell.
    fn cred(&self, caller: Caller) -> Cred {
        Cred { uid: caller.uid, gid: caller.gid, groups: self.groups.of(caller) }
    }

    /// A handle for a file that has been opened. It says whether the file can be written by it.
    fn new_handle(&self, writes: bool) -> Handle {
        Handle((self.last_handle.fetch_add(1, Ordering::Relaxed) + 1) << 1 | u64::from(writes))
    }
}

/// Whether a file can be written by a handle.
fn writes(handle: Handle) -> bool {
    handle.0 & 1 != 0
}

/// What an operation comes to.
type Outcome<T> = Result<T, ClientError>;
