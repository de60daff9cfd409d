//! Counts the RPCs that a client sends to metadata shards, by kind.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use forebay_wire::meta::{MetaCall, MutateOp, ReadOp};

macro_rules! kinds {
    ($($kind:ident = $word:literal)+) => {
        /// A single operation and its batched forms are one kind.
        #[derive(Clone, Copy)]
        enum Kind {
            $($kind),+
        }
        const WORDS: &[&str] = &[$($word),+];
    };
}

kinds! {
    Lookup = "lookup" GetAttr = "getattr" ReadDir = "readdir" ReadLink = "readlink" GetXattr = "getxattr"
    Open = "open" Close = "close" Extents = "extents" Frozen = "frozen" Register = "register" Lease = "lease"
    Delegate = "delegate" OtherRead = "other_read" Create = "create" Remove = "remove" Rename = "rename"
    SetAttr = "setattr" Allocate = "allocate" Commit = "commit" Accessed = "accessed" Log = "log"
    OtherChange = "other_change" Other = "other"
}

impl Kind {
    fn of(call: &MetaCall) -> Self {
        match call {
            MetaCall::Read { op, .. } => Self::of_read(op),
            MetaCall::Mutate(mutation) => Self::of_change(&mutation.op),
            _ => Self::Other,
        }
    }

    fn of_read(op: &ReadOp) -> Self {
        match op {
            ReadOp::Lookup { .. } => Self::Lookup,
            ReadOp::GetAttr { .. } | ReadOp::GetAttrs { .. } | ReadOp::Permissions { .. } => Self::GetAttr,
            ReadOp::ReadDir { .. }
            | ReadOp::ReadPart { .. }
            | ReadOp::ReadSorted { .. }
            | ReadOp::ListSubtrees { .. } => Self::ReadDir,
            ReadOp::ReadLink { .. } => Self::ReadLink,
            ReadOp::GetXattr { .. } | ReadOp::ListXattr { .. } => Self::GetXattr,
            ReadOp::Open { .. } | ReadOp::OpenNext { .. } => Self::Open,
            ReadOp::Close { .. } | ReadOp::CloseAll { .. } => Self::Close,
            ReadOp::Extents { .. } => Self::Extents,
            ReadOp::FrozenInodes { .. } | ReadOp::FrozenLookup { .. } => Self::Frozen,
            ReadOp::Register { .. } => Self::Register,
            ReadOp::Exclusive { .. } | ReadOp::WriteLease { .. } => Self::Lease,
            ReadOp::Delegate { .. }
            | ReadOp::Adopt { .. }
            | ReadOp::Acquire { .. }
            | ReadOp::DelegateSubtrees { .. } => Self::Delegate,
            _ => Self::OtherRead,
        }
    }

    fn of_change(op: &MutateOp) -> Self {
        match op {
            MutateOp::Create { .. } | MutateOp::Mkdir { .. } | MutateOp::Link { .. } | MutateOp::Tmpfile { .. } => {
                Self::Create
            }
            MutateOp::Unlink { .. } | MutateOp::Rmdir { .. } => Self::Remove,
            MutateOp::Rename { .. } => Self::Rename,
            MutateOp::SetAttr { .. } | MutateOp::SetXattr { .. } | MutateOp::RemoveXattr { .. } => Self::SetAttr,
            MutateOp::AllocateStripes { .. } | MutateOp::AllocateTaggedStripes { .. } => Self::Allocate,
            MutateOp::Commit { .. } | MutateOp::CommitAll { .. } => Self::Commit,
            MutateOp::Accessed { .. } | MutateOp::AccessedAll { .. } => Self::Accessed,
            MutateOp::Logged { .. } => Self::Log,
            _ => Self::OtherChange,
        }
    }
}

/// The number of RPCs of each kind.
pub(crate) struct RpcCounts([AtomicU64; WORDS.len()]);

impl Default for RpcCounts {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl RpcCounts {
    /// Counts one attempt at a call.
    pub fn count(&self, call: &MetaCall) {
        self.0[Kind::of(call) as usize].fetch_add(1, Relaxed);
    }

    /// Each kind's name and count.
    pub fn all(&self) -> Vec<(&'static str, u64)> {
        WORDS.iter().zip(&self.0).map(|(word, count)| (*word, count.load(Relaxed))).collect()
    }
}
