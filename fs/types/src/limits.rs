//! Every limit of the filesystem, in one place. A request that passes one is refused with an error that names it.

/// Low bits of an inode number that name its metadata shard.
pub const SHARD_BITS: u32 = 10;
/// Most metadata shards a cluster can have.
pub const MAX_SHARDS: u16 = 1 << SHARD_BITS;
/// Longest file name, in bytes (POSIX `NAME_MAX`).
pub const NAME_MAX: usize = 255;
/// Longest symlink target, in bytes (Linux `PATH_MAX` less the terminating NUL).
pub const SYMLINK_MAX: usize = 4095;
/// Largest file, in bytes (2^63 - 1, the largest `off_t`).
pub const FILE_SIZE_MAX: u64 = i64::MAX as u64;
/// Most hard links of a file (that of ext4).
pub const LINK_MAX: u32 = 65_000;
/// Most links of a directory: 2 and one for each subdirectory.
pub const DIRECTORY_LINK_MAX: u32 = i32::MAX as u32;
/// Most named entries of an access control list. A list is part of its inode's record, which every operation reads.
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
/// Unit of compression, in bytes: who wants any byte of it reads and decompresses all of it.
pub const COMPRESSION_BLOCK_BYTES: usize = 64 * 1024;
/// Most bytes that are named as one compressed extent, before that: its record says how long each of its blocks is.
pub const FRAME_MAX_BYTES: usize = 16 * COMPRESSION_BLOCK_BYTES;
/// Most extents one commit or one extent reply may carry.
pub const EXTENTS_PER_MESSAGE: usize = 4096;
/// Most directory entries one reply may carry.
pub const DIRENTS_PER_REPLY: usize = 4096;
/// Largest encoded body of a message, in bytes (payload not counted).
pub const BODY_MAX_BYTES: usize = 4 * 1024 * 1024;
/// Most extents that one exchange in a file's map expects: its log entry names them all.
pub const EXTENTS_PER_EXCHANGE: usize = EXTENTS_PER_MESSAGE / 4;
/// Most inline bytes that one exchange expects, which carries them.
pub const INLINE_BYTES_PER_EXCHANGE: u64 = BODY_MAX_BYTES as u64 / 4;
/// Largest payload of a message, in bytes.
pub const PAYLOAD_MAX_BYTES: usize = 1024 * 1024;
/// Most stripes one allocation may ask for.
pub const STRIPES_PER_ALLOCATION: u32 = 256;
/// Most inode numbers that one reservation may ask for.
pub const INODES_PER_RESERVATION: u32 = 1 << 14;
/// Most names of a directory, or of a part of one, that is delegated.
pub const NAMES_PER_DELEGATION: usize = 1 << 16;
/// Most bytes that an entry of a listing takes beside its name, without attributes.
pub const BYTES_BESIDE_NAME: usize = 24;
/// Most bytes that the names of a delegated directory take, with what is beside each: they are one message.
pub const NAME_BYTES_PER_DELEGATION: usize = BODY_MAX_BYTES / 8 * 7;
/// Most files that a client may ask to go on with by itself at once.
pub const INODES_PER_ADOPTION: usize = 512;
/// Most inodes whose attributes are asked for in one message.
pub const INODES_PER_STAT: usize = 512;
/// Most files that a client says are closed in one message.
pub const CLOSED_PER_MESSAGE: usize = 512;
/// Most files of a directory that a client may have opened at once.
pub const FILES_PER_OPENING: usize = 128;
/// Most files in one message about when they were read.
pub const ACCESSES_PER_MESSAGE: usize = 512;
/// Most files whose bytes one change may map.
pub const FILES_PER_COMMIT: usize = 64;
/// Most operations of one message of a client's log.
pub const OPS_PER_LOG_MESSAGE: usize = 1024;
/// Most operations that a client has done for somebody who has a quota and that their shard has not answered for.
pub const UNHEARD_OPS: usize = 4096 + OPS_PER_LOG_MESSAGE;
/// The same of bytes of files whose writers have gone on.
pub const UNHEARD_BYTES: u64 = 64 << 20;
/// How long a lease is good after its session was last heard of, in milliseconds: the longest that a silent client
/// holds others up.
pub const LEASE_MS: u64 = 10_000;
/// Most locks of programs that a shard keeps, held and waited for.
pub const LOCKS_PER_SHARD: usize = 1 << 20;
/// Most locks that the programs of one node may hold on files of one shard: a new leader is told of them in one message.
pub const LOCKS_PER_SESSION: usize = 1 << 15;
/// Most owners of one message about quotas.
pub const OWNERS_PER_MESSAGE: usize = 4096;
/// Most stripes of one question about them.
pub const STRIPES_PER_QUESTION: usize = 4096;
/// A directory with more names than this is split over metadata shards.
pub const NAMES_PER_DIRECTORY_PART: u64 = 1 << 16;
/// Most extents that one file gets of another at a time, so that no log entry grows without bound: who copies asks again for the rest.
pub const EXTENTS_PER_COPY: usize = 1024;
