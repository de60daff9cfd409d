//! The exports of `forebay-types` in release 0.2.0.

use std::error::Error;
use std::fmt::Display;
use std::hash::Hash;
use std::ops::Range;
use std::slice::Iter;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_types::frozen::FrozenInode;
use forebay_types::{
    Acl, Attr, ByteRange, Codec, Compression, Cred, DEFAULT_GRACE_SECS, DeviceTimes, DriveId, Epoch, Errno, Extent,
    FileKind, FileLock, FrameRef, FrameWindow, FsId, Geometry, HostId, InodeId, LeaseMode, LifetimeClass, Limits,
    Location, LockKind, LockMode, LockSet, LockSpan, LogPosition, NewMode, ObjectRef, OpId, OverSince, Owner, Perm,
    PgId, Quota, SessionId, ShardId, Space, Statfs, StripeId, StripeRef, TaskId, TierId, Timestamp, Uuid, frozen,
    limits, parse_size,
};

use crate::{Serde, Value, any};

fn use_acl() {
    _ = Acl {
        owner: any::<Perm>(),
        users: any::<Vec<(u32, Perm)>>(),
        group: any::<Perm>(),
        groups: any::<Vec<(u32, Perm)>>(),
        mask: any::<Option<Perm>>(),
        other: any::<Perm>(),
    };
    implements!(Acl: Serde + Value + Hash + Default);
    let _: fn(&Acl) -> bool = Acl::is_mode;
    let _: fn(&Acl) -> u16 = Acl::mode;
    let _: fn(&mut Acl, u16) = Acl::chmod;
    let _: fn(&Acl, u16) -> (Acl, u16) = Acl::born;
    let _: fn(&Acl, &Cred, u32, Perm) -> bool = Acl::permits;
}

fn use_attr() {
    _ = Attr {
        ino: any::<InodeId>(),
        kind: any::<FileKind>(),
        mode: any::<u16>(),
        nlink: any::<u32>(),
        uid: any::<u32>(),
        gid: any::<u32>(),
        size: any::<u64>(),
        allocated_bytes: any::<u64>(),
        cold_bytes: any::<u64>(),
        saved_bytes: any::<u64>(),
        atime: any::<Timestamp>(),
        mtime: any::<Timestamp>(),
        ctime: any::<Timestamp>(),
        btime: any::<Timestamp>(),
        rdev: any::<u32>(),
        generation: any::<u64>(),
        version: any::<u64>(),
        truncations: any::<u32>(),
        acl: any::<bool>(),
        capability: any::<bool>(),
        xattrs: any::<bool>(),
        sealed: any::<bool>(),
        parts: any::<u16>(),
    };
    implements!(Attr: Serde + Value + Copy);
    let _: fn(&Attr, Timestamp) -> bool = Attr::access_counts;
    let _: fn(&mut Attr) = Attr::clear_setid;
}

fn use_byte_range() {
    _ = ByteRange { offset: any::<u64>(), len: any::<u64>() };
    implements!(ByteRange: Serde + Value + Copy + PartialOrd + Ord + Hash + Default);
    let _: fn(u64, u64) -> ByteRange = ByteRange::new;
    let _: fn(u64, u64) -> ByteRange = ByteRange::between;
    let _: fn(ByteRange) -> u64 = ByteRange::end;
    let _: fn(ByteRange) -> bool = ByteRange::is_empty;
    let _: fn(ByteRange, ByteRange) -> Option<ByteRange> = ByteRange::intersect;
}

fn use_codec() {
    match any::<Codec>() {
        Codec::Lz4 | Codec::Zstd => {}
    }
    _ = any::<Codec>() as isize;
    implements!(Codec: Serde + Value + Copy + PartialOrd + Ord + Hash);
}

fn use_compression() {
    match any::<Compression>() {
        Compression::None | Compression::Lz4 | Compression::Zstd => {}
    }
    _ = any::<Compression>() as isize;
    implements!(Compression: Serde + Value + Copy + Default + Display + FromStr<Err = String>);
    const _: [Compression; 3] = Compression::ALL;
    let _: fn(Compression) -> Option<Codec> = Compression::codec;
}

fn use_cred() {
    _ = Cred { uid: any::<u32>(), gid: any::<u32>(), groups: any::<Vec<u32>>() };
    implements!(Cred: Serde + Value + Hash + Default);
    const _: Cred = Cred::ROOT;
    let _: fn(&Cred, u32) -> bool = Cred::in_group;
}

fn use_device_times() {
    _ = DeviceTimes { writes: any::<u64>(), write_us: any::<u64>(), reads: any::<u64>(), read_us: any::<u64>() };
    implements!(DeviceTimes: Serde + Value + Copy + Default);
}

fn use_drive_id() {
    _ = DriveId(any::<u32>());
    implements!(DriveId: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
}

fn use_epoch() {
    _ = Epoch(any::<u64>());
    implements!(Epoch: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
    let _: fn(Epoch) -> Epoch = Epoch::next;
}

fn use_errno() {
    match any::<Errno>() {
        Errno::NotPermitted
        | Errno::NoEntry
        | Errno::Interrupted
        | Errno::Io
        | Errno::NoDevice
        | Errno::BadHandle
        | Errno::Again
        | Errno::Access
        | Errno::Busy
        | Errno::Exists
        | Errno::CrossDevice
        | Errno::TooLong
        | Errno::NotDirectory
        | Errno::IsDirectory
        | Errno::Invalid
        | Errno::TooBig
        | Errno::NoSpace
        | Errno::ReadOnly
        | Errno::TooManyLinks
        | Errno::Range
        | Errno::NameTooLong
        | Errno::NotImplemented
        | Errno::NotEmpty
        | Errno::Loop
        | Errno::NoData
        | Errno::Overflow
        | Errno::NotSupported
        | Errno::TimedOut
        | Errno::Stale
        | Errno::Quota
        | Errno::Deadlock
        | Errno::NoLocks => {}
    }
    _ = any::<Errno>() as isize;
    implements!(Errno: Serde + Value + Copy + Hash + Error + Display);
    let _: fn(Errno) -> i32 = Errno::raw;
    let _: fn(i32) -> Errno = Errno::from_raw;
}

fn use_extent() {
    _ = Extent { range: any::<ByteRange>(), location: any::<Location>() };
    implements!(Extent: Serde + Value);
    let _: fn(&Extent, ByteRange) -> Option<Extent> = Extent::clip;
}

fn use_file_kind() {
    match any::<FileKind>() {
        FileKind::Regular
        | FileKind::Directory
        | FileKind::Symlink
        | FileKind::Fifo
        | FileKind::Socket
        | FileKind::CharDevice
        | FileKind::BlockDevice => {}
    }
    _ = any::<FileKind>() as isize;
    implements!(FileKind: Serde + Value + Copy + PartialOrd + Ord + Hash);
}

fn use_file_lock() {
    _ = FileLock {
        session: any::<SessionId>(),
        kind: any::<LockKind>(),
        owner: any::<u64>(),
        handle: any::<u64>(),
        first: any::<u64>(),
        last: any::<u64>(),
        mode: any::<LockMode>(),
        pid: any::<u32>(),
    };
    implements!(FileLock: Serde + Value + Copy);
    let _: fn(&FileLock) -> LockSpan = FileLock::span;
    let _: fn(&FileLock, &FileLock) -> bool = FileLock::overlaps;
    let _: fn(&FileLock, &FileLock) -> bool = FileLock::same_owner;
    let _: fn(&FileLock, &FileLock) -> bool = FileLock::conflicts;
}

fn use_frame_ref() {
    _ = FrameRef {
        at: any::<StripeRef>(),
        codec: any::<Codec>(),
        frame_bytes: any::<u32>(),
        blocks: any::<Arc<[u32]>>(),
        offset: any::<u32>(),
    };
    implements!(FrameRef: Serde + Value + Hash);
    let _: fn(&FrameRef) -> u64 = FrameRef::stored_bytes;
    let _: fn(&FrameRef, usize) -> usize = FrameRef::block_bytes;
    let _: fn(&FrameRef, u64) -> bool = FrameRef::is_sound;
    let _: fn(&FrameRef, u32) -> FrameWindow = FrameRef::window;
}

fn use_frame_window() {
    _ = FrameWindow { blocks: any::<Range<usize>>(), stored: any::<Range<u32>>(), within: any::<Range<usize>>() };
    implements!(FrameWindow: Value);
}

fn use_fs_id() {
    _ = FsId(any::<u32>());
    implements!(FsId: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
    const _: FsId = FsId::FIRST_SNAPSHOT;
    let _: fn(FsId) -> bool = FsId::is_snapshot;
    let _: fn(FsId) -> u32 = FsId::snapshot_number;
    let _: fn(FsId) -> FsId = FsId::history;
    let _: fn(FsId) -> bool = FsId::is_history;
}

fn use_geometry() {
    _ = Geometry { data: any::<u8>(), parity: any::<u8>() };
    implements!(Geometry: Serde + Value + Copy + PartialOrd + Ord + Hash + Display + FromStr<Err = String>);
    let _: fn(Geometry) -> usize = Geometry::width;
    let _: fn(Geometry) -> usize = Geometry::write_quorum;
}

fn use_host_id() {
    _ = HostId(any::<u32>());
    implements!(HostId: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
}

fn use_inode_id() {
    _ = InodeId(any::<u64>());
    implements!(InodeId: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
    let _: fn(ShardId, u64) -> InodeId = InodeId::new;
    const _: InodeId = InodeId::ROOT;
    const _: InodeId = InodeId::FLUSH;
    let _: fn(InodeId) -> ShardId = InodeId::shard;
    let _: fn(InodeId) -> u64 = InodeId::counter;
}

fn use_lease_mode() {
    match any::<LeaseMode>() {
        LeaseMode::Shared | LeaseMode::Exclusive => {}
    }
    _ = any::<LeaseMode>() as isize;
    implements!(LeaseMode: Serde + Value + Copy + PartialOrd + Ord + Hash);
}

fn use_lifetime_class() {
    match any::<LifetimeClass>() {
        LifetimeClass::Job | LifetimeClass::Dataset | LifetimeClass::LongLived => {}
    }
    _ = any::<LifetimeClass>() as isize;
    implements!(LifetimeClass: Serde + Value + Copy + PartialOrd + Ord + Hash + Default);
    const _: [LifetimeClass; 3] = LifetimeClass::ALL;
    let _: fn(u8) -> Option<LifetimeClass> = LifetimeClass::from_u8;
}

fn use_limits() {
    _ = Limits { bytes: any::<Option<u64>>(), inodes: any::<Option<u64>>() };
    implements!(Limits: Serde + Value + Copy + Default);
}

fn use_location() {
    match any::<Location>() {
        Location::Hole
        | Location::Inline(..)
        | Location::Stripe(..)
        | Location::Object(..)
        | Location::Compressed(..) => {}
    }
    _ = Location::Inline(any::<Bytes>());
    _ = Location::Stripe(any::<StripeRef>());
    _ = Location::Object(any::<ObjectRef>());
    _ = Location::Compressed(any::<FrameRef>());
    implements!(Location: Serde + Value);
    let _: fn(&Location, u64, u64) -> Location = Location::slice;
    let _: fn(&Location) -> Option<StripeRef> = Location::stripe;
    let _: fn(&Location, u64) -> u64 = Location::saved_bytes;
}

fn use_lock_kind() {
    match any::<LockKind>() {
        LockKind::Posix | LockKind::Flock => {}
    }
    _ = any::<LockKind>() as isize;
    implements!(LockKind: Serde + Value + Copy + PartialOrd + Ord + Hash);
}

fn use_lock_mode() {
    match any::<LockMode>() {
        LockMode::Shared | LockMode::Exclusive => {}
    }
    _ = any::<LockMode>() as isize;
    implements!(LockMode: Serde + Value + Copy + PartialOrd + Ord + Hash);
}

fn use_lock_set() {
    implements!(LockSet: Value + Default);
    let _: fn(&LockSet) -> Iter<'_, FileLock> = LockSet::iter;
    let _: fn(&LockSet) -> usize = LockSet::len;
    let _: fn(&LockSet) -> bool = LockSet::is_empty;
    let _: fn(&mut LockSet, FileLock) = LockSet::hold;
    let _: fn(&mut LockSet, &LockSpan) = LockSet::clear;
    let _: fn(&LockSet, &LockSpan) -> Vec<FileLock> = LockSet::within;
    fn retain(a: &mut LockSet, b: impl FnMut(&FileLock) -> bool) {
        LockSet::retain(a, b)
    }
}

fn use_lock_span() {
    _ = LockSpan {
        session: any::<SessionId>(),
        kind: any::<LockKind>(),
        owner: any::<u64>(),
        first: any::<u64>(),
        last: any::<u64>(),
    };
    implements!(LockSpan: Serde + Value + Copy);
}

fn use_log_position() {
    _ = LogPosition { index: any::<u64>(), term: any::<u64>() };
    implements!(LogPosition: Serde + Value + Copy + Default);
}

fn use_new_mode() {
    _ = NewMode { mode: any::<u16>(), umask: any::<u16>() };
    implements!(NewMode: Serde + Value + Copy + From<u16>);
}

fn use_object_ref() {
    _ = ObjectRef {
        tier: any::<TierId>(),
        key: any::<String>(),
        etag: any::<String>(),
        object_bytes: any::<u64>(),
        offset: any::<u64>(),
    };
    implements!(ObjectRef: Serde + Value + Hash);
}

fn use_op_id() {
    _ = OpId { session: any::<SessionId>(), sequence: any::<u64>() };
    implements!(OpId: Serde + Value + Copy + PartialOrd + Ord + Hash);
}

fn use_over_since() {
    _ = OverSince { bytes: any::<Option<Timestamp>>(), inodes: any::<Option<Timestamp>>() };
    implements!(OverSince: Serde + Value + Copy + Default);
}

fn use_owner() {
    match any::<Owner>() {
        Owner::User(..) | Owner::Group(..) | Owner::Directory(..) => {}
    }
    _ = Owner::User(any::<u32>());
    _ = Owner::Group(any::<u32>());
    _ = Owner::Directory(any::<InodeId>());
    implements!(Owner: Serde + Value + Copy + PartialOrd + Ord + Hash + Display);
    const _: Owner = Owner::FILESYSTEM;
    const _: Owner = Owner::RESERVED;
}

fn use_pg_id() {
    _ = PgId(any::<u32>());
    implements!(PgId: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
}

fn use_quota() {
    _ = Quota { hard: any::<Limits>(), soft: any::<Limits>(), grace_secs: any::<u32>() };
    implements!(Quota: Serde + Value + Copy + Default);
    let _: fn(&Quota, &OverSince, Timestamp) -> Limits = Quota::in_force;
    let _: fn(&Quota, Space, &OverSince, Timestamp) -> OverSince = Quota::over;
}

fn use_session_id() {
    _ = SessionId(any::<u64>());
    implements!(SessionId: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
}

fn use_shard_id() {
    _ = ShardId(any::<u16>());
    implements!(ShardId: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
}

fn use_space() {
    _ = Space { bytes: any::<u64>(), inodes: any::<u64>(), saved_bytes: any::<u64>() };
    implements!(Space: Serde + Value + Copy + PartialOrd + Ord + Default + Display);
    let _: fn(u64, u64) -> Space = Space::new;
    let _: fn(Space, i64, i64, i64) -> Space = Space::changed;
    let _: fn(Space, Space) -> Space = Space::plus;
}

fn use_statfs() {
    _ = Statfs {
        total_bytes: any::<u64>(),
        free_bytes: any::<u64>(),
        used_inodes: any::<u64>(),
        free_inodes: any::<Option<u64>>(),
        saved_bytes: any::<u64>(),
    };
    implements!(Statfs: Serde + Value + Copy + Default);
}

fn use_stripe_id() {
    _ = StripeId(any::<u128>());
    implements!(StripeId: Serde + Value + Copy + PartialOrd + Ord + Hash + Display);
    let _: fn(PgId, ShardId, LifetimeClass, u64) -> StripeId = StripeId::new;
    let _: fn(StripeId) -> PgId = StripeId::pg;
    let _: fn(StripeId) -> ShardId = StripeId::shard;
    let _: fn(StripeId) -> LifetimeClass = StripeId::class;
    let _: fn(StripeId) -> u64 = StripeId::sequence;
    let _: fn(StripeId) -> [u8; 16] = StripeId::to_bytes;
    let _: fn([u8; 16]) -> StripeId = StripeId::from_bytes;
}

fn use_stripe_ref() {
    _ = StripeRef {
        stripe: any::<StripeId>(),
        geometry: any::<Geometry>(),
        chunk_bytes: any::<u32>(),
        offset: any::<u32>(),
    };
    implements!(StripeRef: Serde + Value + Copy + Hash);
}

fn use_tier_id() {
    _ = TierId(any::<u32>());
    implements!(TierId: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display);
}

fn use_timestamp() {
    _ = Timestamp { secs: any::<i64>(), nanos: any::<u32>() };
    implements!(Timestamp: Serde + Value + Copy + PartialOrd + Ord + Hash + Default);
    let _: fn(i128) -> Timestamp = Timestamp::from_nanos;
    let _: fn(Timestamp, Duration) -> Timestamp = Timestamp::plus;
    let _: fn(Timestamp) -> i128 = Timestamp::as_nanos;
}

fn use_uuid() {
    _ = Uuid(any::<[u8; 16]>());
    implements!(Uuid: Serde + Value + Copy + PartialOrd + Ord + Hash + Default + Display + FromStr<Err = String>);
    const _: Uuid = Uuid::NIL;
}

fn use_frozen_frozen_inode() {
    _ = frozen::FrozenInode { attr: any::<Attr>(), extents: any::<Option<Vec<Extent>>>() };
    implements!(FrozenInode: Serde + Value);
}

fn use_other_items() {
    const _: u32 = DEFAULT_GRACE_SECS;
    let _: Perm = any::<u8>();
    let _: TaskId = any::<Uuid>();
    const _: usize = frozen::INODES_PER_REQUEST;
    const _: u16 = frozen::MODE_BIT;
    const _: &str = frozen::XATTR;
    const _: usize = limits::ACCESSES_PER_MESSAGE;
    const _: usize = limits::ACL_ENTRIES_MAX;
    const _: usize = limits::BLOCK_BYTES;
    const _: usize = limits::BODY_MAX_BYTES;
    const _: usize = limits::BYTES_BESIDE_NAME;
    const _: usize = limits::CHUNK_MAX_BYTES;
    const _: usize = limits::CLOSED_PER_MESSAGE;
    const _: u32 = limits::COLD_READ_BYTES;
    const _: usize = limits::COMPRESSION_BLOCK_BYTES;
    const _: u32 = limits::DIRECTORY_LINK_MAX;
    const _: usize = limits::DIRENTS_PER_REPLY;
    const _: usize = limits::EXTENTS_PER_COPY;
    const _: usize = limits::EXTENTS_PER_EXCHANGE;
    const _: usize = limits::EXTENTS_PER_MESSAGE;
    const _: usize = limits::FILES_PER_COMMIT;
    const _: usize = limits::FILES_PER_OPENING;
    const _: u64 = limits::FILE_SIZE_MAX;
    const _: usize = limits::FRAME_MAX_BYTES;
    const _: usize = limits::GROUPS_MAX;
    const _: u64 = limits::INLINE_BYTES_PER_EXCHANGE;
    const _: usize = limits::INLINE_MAX;
    const _: usize = limits::INODES_PER_ADOPTION;
    const _: u32 = limits::INODES_PER_RESERVATION;
    const _: usize = limits::INODES_PER_STAT;
    const _: u64 = limits::LEASE_MS;
    const _: u32 = limits::LINK_MAX;
    const _: usize = limits::LOCKS_PER_SESSION;
    const _: usize = limits::LOCKS_PER_SHARD;
    const _: u64 = limits::LOGGED_RESERVE_BYTES;
    const _: u64 = limits::LOGGED_RESERVE_FREE_BYTES;
    const _: u16 = limits::MAX_SHARDS;
    const _: usize = limits::NAMES_PER_DELEGATION;
    const _: u64 = limits::NAMES_PER_DIRECTORY_PART;
    const _: usize = limits::NAME_BYTES_PER_DELEGATION;
    const _: usize = limits::NAME_MAX;
    const _: usize = limits::OPS_PER_LOG_MESSAGE;
    const _: usize = limits::OWNERS_PER_MESSAGE;
    const _: usize = limits::PAYLOAD_MAX_BYTES;
    const _: usize = limits::RANGES_AHEAD;
    const _: u32 = limits::SHARD_BITS;
    const _: usize = limits::SNAPSHOTS_PER_FILESYSTEM;
    const _: u32 = limits::STRIPES_PER_ALLOCATION;
    const _: usize = limits::STRIPES_PER_QUESTION;
    const _: usize = limits::SYMLINK_MAX;
    const _: u64 = limits::UNHEARD_BYTES;
    const _: usize = limits::UNHEARD_OPS;
    const _: usize = limits::XATTR_LIST_MAX;
    const _: usize = limits::XATTR_NAME_MAX;
    const _: usize = limits::XATTR_VALUE_MAX;
    let _: fn(&str) -> Result<u64, String> = parse_size;
}
