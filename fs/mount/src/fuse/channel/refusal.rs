//! Why a channel or a request was sent to the kernel path, in the words of `forebay local status`.

use forebay_channel::daemon::AdoptError;
use forebay_channel::entry::Malformed;
use forebay_types::InodeId;

#[derive(Debug, thiserror::Error)]
pub(in crate::fuse) enum Refusal {
    #[error("the mount has the option sync, so writes use the kernel")]
    SyncMount,
    #[error("a channel of uid {uid} was not attached: {source}")]
    Memory { uid: u32, source: AdoptError },
    #[error("the limit of {0} channels on this node is reached")]
    NodeLimit(usize),
    #[error("uid {uid} has reached the limit of {channels} channels or {gib} GiB of channel memory")]
    UserLimit { uid: u32, channels: usize, gib: usize },
    #[error("no thread can be started for a channel: {0}")]
    NoThread(std::io::Error),
    #[error("uid {uid} named a channel of another user")]
    OtherUser { uid: u32 },
    #[error("uid {uid} submitted an invalid ring entry ({problem:?})")]
    Malformed { uid: u32, problem: Malformed },
    #[error("uid {uid} overran a ring, and the channel was closed")]
    Overrun { uid: u32 },
    #[error("inode {0} was closed, or is not open for that kind of access, so the call used the kernel")]
    NotBound(InodeId),
    #[error("inode {0} is open for writing on this node and may have dirty pages, so reads use the kernel")]
    OpenForWriting(InodeId),
    #[error("inode {0} was open on this node before its writer opened it, so writes use the kernel")]
    NotNew(InodeId),
    #[error("the page cache may hold the part of inode {0} that was written")]
    BelowMark(InodeId),
    #[error("inode {0} is being truncated")]
    Resizing(InodeId),
    #[error("inode {0} is set-user-id or set-group-id, so writes use the kernel")]
    SetId(InodeId),
    #[error("uid {uid} cannot read node {node} as a frozen file of its own")]
    NotFrozen { uid: u32, node: u64 },
    #[error("the dataset fits in this node's memory, so the page cache serves its small files")]
    PageCacheIsBetter,
    #[error("the file may be read again and fits in this node's memory, so its reads use the page cache")]
    FillsPageCache,
}
