//! The dataset mount: a second FUSE mount that shows jobs' inputs, and opens and closes them without the shards.
//!
//! Staged datasets are [frozen](forebay_types::frozen), so the kernel may cache their names, attributes and pages for
//! an hour without leases. A read-only mount inside it, for jobs with `opt chmod=no`, answers OPEN with `ENOSYS`, after
//! which the kernel stops sending OPEN and RELEASE. That applies to a whole FUSE connection, hence a mount of its own.
//! Without OPEN, a writable mount would let a shared mapping change pages that other jobs read. Both are beside the main
//! mount, because the kernel detaches a mount when the revalidation of its mountpoint fails.
//!
//! [`front`] answers the kernel. [`paths`] says which ordinary directories are visible, so that an input has the same
//! path below both mounts. [`files`] finds and reads frozen inodes through the bounded [`index`]. [`mount`] sets the
//! mount up and decides which of a job's inputs use it. [`warm`] reads inputs ahead of their job.

mod files;
mod front;
mod index;
mod mount;
mod paths;
mod warm;

pub use mount::DatasetMount;
pub(crate) use paths::{Place, READ_ONLY};
pub(crate) use warm::Warming;
