//! What channels need from the dataset mount.

use bytes::Bytes;
use forebay_fuse::Errno;
use forebay_fuse::abi::NodeId;
use futures::future::BoxFuture;

/// A frozen regular file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrozenFile {
    /// Size in bytes.
    pub size: u64,
    /// Whether a small file should be fetched through a channel, because the page cache would not keep it anyway.
    pub fetch_whole: bool,
}

/// The frozen files of the dataset mount. `node` comes from a ring and can be any number: both methods must fail unless
/// it is a frozen regular file that `uid` owns. After any failure the application reads through the kernel.
pub trait FrozenFiles: Send + Sync + 'static {
    /// Describes a file.
    fn file(&self, uid: u32, node: NodeId) -> BoxFuture<'_, Result<FrozenFile, Errno>>;

    /// Reads up to `len` bytes, at most 1 MiB; fewer only at the end of the file.
    fn read(&self, uid: u32, node: NodeId, offset: u64, len: u32) -> BoxFuture<'_, Result<Vec<Bytes>, Errno>>;
}
