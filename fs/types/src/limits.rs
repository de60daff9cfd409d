//! All limits of the filesystem. A request that exceeds one fails with an error that names the limit.

/// Number of low bits of an inode number that identify its metadata shard.
pub const SHARD_BITS: u32 = 10;
/// Most metadata shards a cluster can have.
pub const MAX_SHARDS: u16 = 1 << SHARD_BITS;
/// Longest file name, in bytes (POSIX `NAME_MAX`).
pub const NAME_MAX: usize = 255;
/// Longest symlink target, in bytes (Linux `PATH_MAX` less the terminating NUL).
pub const SYMLINK_MAX: usize = 4095;
/// Largest file, in bytes (2^63 - 1, the largest `off_t`).
pub const FILE_SIZE_MAX: u64 = i64::MAX as u64;
/// Most hard links of a file (the same as in ext4).
pub const LINK_MAX: u32 = 65_000;
/// Most links of a directory: 2 and one for each subdirectory.
pub const DIRECTORY_LINK_MAX: u32 = i32::MAX as u32;
/// Most named entries of an ACL. ACLs are stored in the inode record, which every operation reads.
pub const ACL_ENTRIES_MAX: usize = 1024;
/// Longest extended attribute name, in bytes (Linux `XATTR_NAME_MAX`).
pub const XATTR_NAME_MAX: usize = 255;
/// Longest extended attribute value, in bytes (Linux `XATTR_SIZE_MAX`).
pub const XATTR_VALUE_MAX: usize = 65_536;
/// Longest list of an inode's extended attribute names, in bytes (Linux `XATTR_LIST_MAX`).
pub const XATTR_LIST_MAX: usize = 65_536;
/// Most supplementary groups of a caller (Linux `NGROUPS_MAX`).
pub const GROUPS_MAX: usize = 65_536;
/// Largest extent kept in the metadata record itself, in bytes.
pub const INLINE_MAX: usize = 16 * 1024;
/// Unit of checksums on drives and on the wire, in bytes: one CRC32C covers this much of a chunk.
pub const BLOCK_BYTES: usize = 4096;
/// Largest chunk, in bytes; a multiple of [`BLOCK_BYTES`].
pub const CHUNK_MAX_BYTES: usize = 256 * 1024;
/// Unit of compression, in bytes. Reading any byte of a block requires reading and decompressing the whole block.
pub const COMPRESSION_BLOCK_BYTES: usize = 64 * 1024;
/// Largest uncompressed size of a compressed extent, in bytes. The extent's record lists the length of each block.
pub const FRAME_MAX_BYTES: usize = 16 * COMPRESSION_BLOCK_BYTES;
/// Most extents one commit or one extent reply may carry.
pub const EXTENTS_PER_MESSAGE: usize = 4096;
/// Extents at which a client ends a commit. The rest of a message is room for the runs that a narrow stripe or
/// compression cuts in two.
pub const EXTENTS_PER_COMMIT: usize = EXTENTS_PER_MESSAGE / 4;
/// Most byte ranges that a writer may lease in one request, besides the one that it needs.
pub const RANGES_AHEAD: usize = 256;
/// Most directory entries one reply may carry.
pub const DIRENTS_PER_REPLY: usize = 4096;
/// Largest encoded body of a message, in bytes (payload not counted).
pub const BODY_MAX_BYTES: usize = 4 * 1024 * 1024;
/// Most expected extents in one extent exchange, whose log entry lists them all.
pub const EXTENTS_PER_EXCHANGE: usize = EXTENTS_PER_MESSAGE / 4;
/// Most expected inline bytes in one extent exchange, whose request carries them.
pub const INLINE_BYTES_PER_EXCHANGE: u64 = BODY_MAX_BYTES as u64 / 4;
/// Largest payload of a message, in bytes.
pub const PAYLOAD_MAX_BYTES: usize = 1024 * 1024;
/// Most stripes per allocation request.
pub const STRIPES_PER_ALLOCATION: u32 = 256;
/// Most inode numbers per reservation request.
pub const INODES_PER_RESERVATION: u32 = 1 << 14;
/// Most entries of a delegated directory or directory partition.
pub const NAMES_PER_DELEGATION: usize = 1 << 16;
/// Most bytes that a listing entry without attributes takes in addition to its name.
pub const BYTES_BESIDE_NAME: usize = 24;
/// Most bytes that a delegated directory's entries take, including per-entry overhead. They must fit in one message.
pub const NAME_BYTES_PER_DELEGATION: usize = BODY_MAX_BYTES / 8 * 7;
/// Most files of delegated directories that a client may acquire in one request.
pub const INODES_PER_ADOPTION: usize = 512;
/// Most inodes in one batched getattr request.
pub const INODES_PER_STAT: usize = 512;
/// Most files in one batched close request.
pub const CLOSED_PER_MESSAGE: usize = 512;
/// Most files of a directory that one prefetch request may open.
pub const FILES_PER_OPENING: usize = 128;
/// Most files in one batch of access time updates.
pub const ACCESSES_PER_MESSAGE: usize = 512;
/// Most files whose extents one mutation may commit.
pub const FILES_PER_COMMIT: usize = 64;
/// Most operations in one batch of a client's operation log.
pub const OPS_PER_LOG_MESSAGE: usize = 1024;
/// Most delegated operations that a client may have unacknowledged by the shard, for an owner with a quota.
pub const UNHEARD_OPS: usize = 4096 + OPS_PER_LOG_MESSAGE;
/// Most bytes that a client may still be writing back after `close`, which quotas can no longer refuse.
pub const UNHEARD_BYTES: u64 = 64 << 20;
/// The largest range that a client reserves through its operation log.
pub const LOGGED_RESERVE_BYTES: u64 = 1 << 20;
/// The least free space at which it does so. Free space does not reflect the reservations that are still in a log.
pub const LOGGED_RESERVE_FREE_BYTES: u64 = UNHEARD_BYTES;
/// How long a lease stays valid after the leader last heard from its session, in milliseconds. This is the longest that
/// an unresponsive client can block others.
pub const LEASE_MS: u64 = 10_000;
/// Most file locks that a shard tracks, counting both holders and waiters.
pub const LOCKS_PER_SHARD: usize = 1 << 20;
/// Most file locks that one node may hold in one shard. The node reports them to a new leader in one message.
pub const LOCKS_PER_SESSION: usize = 1 << 15;
/// Most owners in one quota message.
pub const OWNERS_PER_MESSAGE: usize = 4096;
/// Most stripes in one stripe query.
pub const STRIPES_PER_QUESTION: usize = 4096;
/// A directory with more entries than this is split across metadata shards.
pub const NAMES_PER_DIRECTORY_PART: u64 = 1 << 16;
/// Most extents that one copy request shares, which bounds the log entry. The caller requests the rest separately.
pub const EXTENTS_PER_COPY: usize = 1024;
/// Most snapshots of one filesystem.
pub const SNAPSHOTS_PER_FILESYSTEM: usize = 1024;
/// Most bytes that one request reads from a cold tier through a host.
pub const COLD_READ_BYTES: u32 = 2 << 20;
