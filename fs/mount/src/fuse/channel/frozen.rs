//! What channels need from the dataset mount.

use bytes::Bytes;
use forebay_fuse::Errno;
use forebay_fuse::abi::NodeId;
use forebay_types::ByteRange;
use futures::future::BoxFuture;

/// A frozen regular file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrozenFile {
    /// Size in bytes.
    pub size: u64,
    /// Whether a small file should be fetched through a channel, because the page cache would not keep it anyway.
    pub fetch_whole: bool,
    /// Whether its owner has a job on this node whose dataset is much larger than the memory.
    pub is_streamed: bool,
}

/// The frozen files of the dataset mount. `node` comes from a ring and can be any number: both methods must fail unless
/// it is a frozen regular file that `uid` owns. After any failure the application reads through the kernel.
pub trait FrozenFiles: Send + Sync + 'static {
    /// Describes a file.
    fn file(&self, uid: u32, node: NodeId) -> BoxFuture<'_, Result<FrozenFile, Errno>>;

    /// Reads a range of at most 1 MiB; less only at the end of the file.
    fn read(&self, uid: u32, node: NodeId, range: ByteRange) -> BoxFuture<'_, Result<Vec<Bytes>, Errno>>;
}
