//! Counts the bytes that applications read and write, by the path they take into the daemon, and the
//! kernel's requests.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use forebay_cache::{ByInode, SparseMutex};
use forebay_fuse::abi::{NodeId, Opcode, Reply};
use forebay_fuse::{Context, Errno};
use forebay_types::InodeId;
use forebay_wire::activity::Call;
use rustc_hash::FxHashMap;

use crate::Accounting;
use crate::accounting::{DataPath, Work};

/// How long the kernel may take to send the reads that fill its page cache.
const FILL_TIME: Duration = Duration::from_secs(5);
/// Fills that never came are dropped when this many files in one part of the table have some.
const FILLED_FILES: usize = 512;

type Fills = FxHashMap<(DataPath, u64), (u64, Instant)>;

/// Above the number of every known opcode.
const OPCODES: usize = 64;

/// The answered requests of one mount, by opcode: those that did not wait, and those that did.
#[derive(Debug)]
pub(crate) struct RequestCounts([[AtomicU64; 2]; OPCODES]);

impl Default for RequestCounts {
    fn default() -> Self {
        Self(std::array::from_fn(|_| [AtomicU64::new(0), AtomicU64::new(0)]))
    }
}

impl RequestCounts {
    fn count(&self, opcode: Opcode, has_waited: bool) {
        if let Some(counts) = self.0.get(opcode.raw() as usize) {
            counts[usize::from(has_waited)].fetch_add(1, Relaxed);
        }
    }

    /// Each opcode that has occurred, the number of its requests, and how many of them waited.
    pub fn all(&self) -> impl Iterator<Item = (Opcode, u64, u64)> {
        (0..).zip(&self.0).filter_map(|(raw, [at_once, waited])| {
            let (at_once, waited) = (at_once.load(Relaxed), waited.load(Relaxed));
            (at_once + waited > 0).then_some((Opcode::from_raw(raw), at_once + waited, waited))
        })
    }
}

/// Bytes read and written since the mount began. Reads that the kernel's page cache serves never reach the daemon.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Through FUSE requests of the main mount.
    pub fuse_bytes: AtomicU64,
    /// Through FUSE requests of the dataset mount.
    pub dataset_mount_bytes: AtomicU64,
    /// Through shared-memory channels.
    pub channel_bytes: AtomicU64,
    /// The counts by job and user. It stays unset with `accounting=off`.
    pub accounting: OnceLock<Arc<Accounting>>,
    /// For each file, the bytes that the kernel is expected to read for no application, and until when.
    fills: ByInode<SparseMutex<Fills>>,
    pub(crate) main_requests: RequestCounts,
    pub(crate) dataset_requests: RequestCounts,
    /// What has gone wrong in the attached jobs.
    pub(crate) jobs: Arc<crate::losses::JobErrors>,
    pub(crate) checkpoints: crate::checkpoints::Checkpoints,
}

impl Traffic {
    /// Records that the kernel is about to read bytes of a file only to cache them, so that they do not count.
    pub(crate) fn expect_fill(&self, path: DataPath, node: NodeId, bytes: u64) {
        let (mut fills, now) = (self.fills.lock(InodeId(node.0)), Instant::now());
        if fills.len() >= FILLED_FILES {
            fills.clear();
        }
        let earlier = fills.get(&(path, node.0)).filter(|(_, until)| now < *until).map_or(0, |(bytes, _)| *bytes);
        fills.insert((path, node.0), (earlier + bytes, now + FILL_TIME));
    }

    /// Whether a read of `bytes` is an expected fill. The kernel rounds those out to pages.
    fn is_fill(&self, path: DataPath, node: NodeId, bytes: u64) -> bool {
        self.fills.of(InodeId(node.0)).if_used(|fills| {
            let Some((left, until)) = fills.remove(&(path, node.0)) else { return false };
            let is_expected = Instant::now() < until;
            if is_expected && left > bytes {
                fills.insert((path, node.0), (left - bytes, until));
            }
            is_expected && left >= bytes / 2
        })
    }

    /// Counts a FUSE request whose reply has not been sent yet, so that its caller still exists.
    pub(crate) fn count_request(&self, path: DataPath, at: &Context, answer: &Result<Reply, Errno>) {
        let requests = if path == DataPath::DatasetMount { &self.dataset_requests } else { &self.main_requests };
        requests.count(at.opcode(), at.has_waited());
        let (work, bytes) = match (at.opcode(), answer) {
            // The kernel sends these without a caller.
            (Opcode::Release | Opcode::ReleaseDir, _) => return,
            (_, Ok(Reply::Pieces(pieces))) => match pieces.iter().map(|piece| piece.len() as u64).sum() {
                bytes if self.is_fill(path, at.node(), bytes) => return,
                bytes => (Work::Read(bytes), bytes),
            },
            (_, Ok(Reply::Written(bytes))) => (Work::Write((*bytes).into()), (*bytes).into()),
            (_, Ok(Reply::Copied(bytes))) => (Work::Write(*bytes), 0),
            (opcode, _) => (Work::Metadata(call_of(opcode)), 0),
        };
        crate::io_limit::LIMITS.charge((at.caller().pid, at.caller().uid), bytes);
        if bytes > 0 {
            let total = if path == DataPath::DatasetMount { &self.dataset_mount_bytes } else { &self.fuse_bytes };
            total.fetch_add(bytes, Relaxed);
        }
        if let Some(accounting) = self.accounting.get() {
            accounting.count((at.caller().pid, at.caller().uid), path, work, at.service_time());
        }
    }
}

fn call_of(opcode: Opcode) -> Option<Call> {
    use Opcode as O;
    Some(match opcode {
        O::Lookup | O::GetAttr | O::Statx | O::Access | O::ReadLink | O::GetXattr | O::ListXattr => Call::Stat,
        O::Open => Call::Open,
        O::Create | O::MkNod | O::MkDir | O::Symlink | O::Link | O::TmpFile => Call::Create,
        O::OpenDir | O::ReadDir | O::ReadDirPlus => Call::List,
        O::Unlink | O::RmDir => Call::Remove,
        O::Rename | O::Rename2 => Call::Rename,
        O::SetAttr | O::SetXattr | O::RemoveXattr | O::Fallocate => Call::SetAttr,
        O::Flush => Call::Close,
        O::Fsync | O::FsyncDir | O::SyncFs => Call::Fsync,
        _ => return None,
    })
}
