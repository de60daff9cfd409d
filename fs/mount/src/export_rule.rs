//! Enforces the parts of an export rule that the hosts cannot: the path, the users, and root squash.
//!
//! The kernel checks permissions with the caller's real ids, and lets root pass. So for a squashed caller the daemon
//! repeats those checks that its caches would otherwise skip. A shard checks every change itself.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use forebay_client::{ClientError, ExportStatus, Filesystem, SnapshotReader, mode_permits};
use forebay_fuse::abi::{NodeId, Operation};
use forebay_fuse::{Context, Errno};
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::access::{ExportRule, NOBODY};
use tokio::sync::watch;

use crate::fuse::convert::{self, OpenMode};
use crate::fuse::groups::GroupCache;
use crate::{MountError, MountOptions, MountSource};

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
const READ: u16 = 4;
const WRITE: u16 = 2;
const SEARCH: u16 = 1;

/// Whether the rule of this process's mount squashes root.
static SQUASHES: AtomicBool = AtomicBool::new(false);

/// Whether membership of group 0 does not count.
pub(crate) fn squashes_root() -> bool {
    SQUASHES.load(Relaxed)
}

/// Whether the kernel's own permission checks are enough for a lookup, because the rule treats all callers alike.
pub(crate) fn admits_every_caller(fs: &Filesystem) -> bool {
    let is_open = |rule: &ExportRule| !rule.root_squash && rule.users.is_empty() && rule.groups.is_empty();
    fs.export_rule().is_none_or(|status| status.borrow().as_ref().is_ok_and(|found| is_open(&found.rule)))
}

/// Fails unless the rule allows the source, and applies the rule to the options.
pub(crate) fn apply(fs: &Filesystem, source: &MountSource, options: &mut MountOptions) -> Result<(), MountError> {
    let Some(Ok(found)) = fs.export_rule().map(|status| status.borrow().clone()) else { return Ok(()) };
    let ExportRule { id, path, read_only, .. } = &found.rule;
    if !found.rule.allows_source(source.subdirectory.as_deref()) {
        let (filesystem, path) = (source.filesystem.clone(), path.clone().unwrap_or_default());
        return Err(MountError::OutsideExport { filesystem, rule: *id, path });
    }
    if *read_only {
        (options.read_only, options.is_rule_read_only) = (true, true);
    }
    Ok(())
}

/// What an operation needs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// It uses an open file or shows attributes. The kernel may send it for another process than its caller.
    Nothing,
    /// It reads an open file.
    AnyRule,
    /// It changes an open file.
    WritableMount,
    /// It reads, with these permission bits on its node.
    Read(u16),
    /// It changes something, with these permission bits on its node.
    Change(u16),
    /// It changes the mode of its node.
    Ownership,
}

fn need_of(operation: &Operation) -> Need {
    use Operation as O;
    match operation {
        O::Lookup { .. } => Need::Read(SEARCH),
        O::OpenDir { .. } => Need::Read(READ),
        O::Open { flags, .. } => match OpenMode::of(flags.cast_signed()) {
            OpenMode { read, write: true, .. } => Need::Change(if read { READ | WRITE } else { WRITE }),
            _ => Need::Read(READ),
        },
        O::ReadLink | O::GetXattr { .. } | O::ListXattr { .. } | O::Ioctl(_) | O::Access { .. } => Need::Read(0),
        O::SetAttr(set) if set.mode.is_some() => Need::Ownership,
        O::SetAttr(set) if set.handle.is_some() && set.size.is_some() => Need::WritableMount,
        O::SetAttr(_)
        | O::Symlink { .. }
        | O::MkNod { .. }
        | O::MkDir { .. }
        | O::Unlink { .. }
        | O::RmDir { .. }
        | O::Rename { .. }
        | O::Link { .. }
        | O::Create { .. }
        | O::TmpFile { .. }
        | O::SetXattr { .. }
        | O::RemoveXattr { .. } => Need::Change(0),
        O::Read { .. } => Need::AnyRule,
        O::Write(_) | O::Fallocate { .. } | O::CopyFileRange { .. } => Need::WritableMount,
        _ => Need::Nothing,
    }
}

fn squashed(cred: &Cred) -> Cred {
    let squash = |id| if id == 0 { NOBODY } else { id };
    Cred {
        uid: squash(cred.uid),
        gid: squash(cred.gid),
        groups: cred.groups.iter().copied().filter(|id| *id != 0).collect(),
    }
}

/// Whether a request comes from the daemon, which warms caches and probes sizes through its own mounts.
fn is_own(at: &Context) -> bool {
    at.caller().uid == 0 && std::fs::exists(format!("/proc/self/task/{}", at.caller().pid)).unwrap_or(false)
}

/// What the filesystem of a FUSE session tells its [`Gate`].
pub(crate) trait Nodes: Sync {
    /// The inode that a node shows, and its snapshot. `None` for a node that everybody may read.
    fn inode_of(&self, node: NodeId) -> Option<(InodeId, Option<SnapshotReader>)>;

    /// Whether a name is a directory that the kernel may have cached. If its lookup failed for one caller, the kernel
    /// would detach it for all, with the mounts below it.
    fn is_cached_directory(&self, parent: NodeId, name: &[u8]) -> impl Future<Output = bool> + Send;
}

/// Checks requests against the export rule.
pub(crate) struct Gate {
    fs: Filesystem,
    status: Option<watch::Receiver<ExportStatus>>,
    subdirectory: Option<String>,
    groups: GroupCache,
}

impl Gate {
    pub fn new(fs: Filesystem, source: &MountSource) -> Self {
        Self { status: fs.export_rule(), fs, subdirectory: source.subdirectory.clone(), groups: GroupCache::default() }
    }

    /// Fails unless the rule allows a request. Replaces the ids of a squashed caller.
    pub async fn admit(&self, nodes: &impl Nodes, at: &Context, operation: &Operation) -> Result<(), Errno> {
        let Some(status) = &self.status else { return Ok(()) };
        let need = match operation {
            // Root may open the top directory under any rule, to unmount it.
            Operation::ReadDir { .. } if at.node() == NodeId::ROOT && at.caller().uid == 0 => Need::Read(READ),
            _ => need_of(operation),
        };
        if need == Need::Nothing {
            return Ok(());
        }
        if need == Need::AnyRule {
            return if status.borrow().is_ok() { Ok(()) } else { Err(Errno::EACCES) };
        }
        let found = status.borrow().as_ref().ok().cloned();
        let rule =
            found.as_ref().map(|found| &found.rule).filter(|rule| rule.allows_source(self.subdirectory.as_deref()));
        if rule.is_some_and(|rule| rule.root_squash != squashes_root()) {
            SQUASHES.store(rule.is_some_and(|rule| rule.root_squash), Relaxed);
        }
        match rule {
            Some(rule) if rule.read_only && !matches!(need, Need::Read(_)) => Err(Errno::EROFS),
            Some(_) if need == Need::WritableMount => Ok(()),
            // A file handle can name any inode of the filesystem.
            Some(ExportRule { path: Some(_), .. }) if matches!(operation, Operation::Lookup { name } if name == "." || name == "..") => {
                Err(Errno::EACCES)
            }
            Some(rule) if !rule.root_squash && rule.users.is_empty() && rule.groups.is_empty() => Ok(()),
            _ => Box::pin(self.admit_caller(nodes, (at, operation), rule, need)).await,
        }
    }

    async fn admit_caller(
        &self,
        nodes: &impl Nodes,
        (at, operation): (&Context, &Operation),
        rule: Option<&ExportRule>,
        need: Need,
    ) -> Result<(), Errno> {
        if is_own(at) {
            return Ok(());
        }
        let caller = at.caller();
        let real = Cred { uid: caller.uid, gid: caller.gid, groups: self.groups.with_root_group(caller) };
        let cred = if rule.is_some_and(|rule| rule.root_squash) { squashed(&real) } else { real.clone() };
        // Unmounting opens the root and flushes through it.
        let is_unmounting = real.uid == 0
            && at.node() == NodeId::ROOT
            && matches!(operation, Operation::OpenDir { .. } | Operation::GetXattr { .. } | Operation::Ioctl(_));
        let verdict = match rule.filter(|rule| rule.lists(&cred)) {
            _ if is_unmounting => Ok(()),
            None => Err(Errno::EACCES),
            Some(_) if cred == real => Ok(()),
            Some(_) => self.check(nodes, at, &cred, need).await,
        };
        match (verdict, operation) {
            (Err(Errno::EACCES), Operation::Lookup { name }) if nodes.is_cached_directory(at.node(), name).await => {
                at.act_as(0, 0);
                Ok(())
            }
            _ => verdict.map(|()| at.act_as(cred.uid, cred.gid)),
        }
    }

    async fn check(&self, nodes: &impl Nodes, at: &Context, cred: &Cred, need: Need) -> Result<(), Errno> {
        let want = match need {
            Need::Read(0) | Need::Change(0) | Need::Nothing | Need::AnyRule | Need::WritableMount => return Ok(()),
            // The kernel has checked the ownership of other users.
            Need::Ownership if at.caller().uid != 0 => return Ok(()),
            Need::Ownership => None,
            Need::Read(want) | Need::Change(want) => Some(want),
        };
        let Some((ino, snapshot)) = nodes.inode_of(at.node()) else { return Ok(()) };
        let (attr, acl) = match self.permissions(ino, snapshot).await {
            // The kernel then repeats the lookup, which may find a successor.
            Err(ClientError::Posix(forebay_types::Errno::NoEntry)) => return Err(Errno::ESTALE),
            found => found.map_err(|error| convert::errno(at.opcode().name(), ino, &error))?,
        };
        match want {
            Some(want) if !mode_permits(&attr, &acl, cred, want) => Err(Errno::EACCES),
            None if attr.uid != cred.uid => Err(Errno::EPERM),
            _ => Ok(()),
        }
    }

    async fn permissions(
        &self,
        ino: InodeId,
        snapshot: Option<SnapshotReader>,
    ) -> Result<(Attr, bytes::Bytes), ClientError> {
        let attr = match &snapshot {
            Some(snapshot) => snapshot.getattr(ino).await?,
            None => self.fs.getattr(ino).await?,
        };
        let acl = match &snapshot {
            _ if !attr.acl => return Ok((attr, bytes::Bytes::new())),
            Some(snapshot) => snapshot.getxattr(&Cred::ROOT, ino, ACCESS_ACL).await,
            None => self.fs.getxattr(&Cred::ROOT, ino, ACCESS_ACL).await,
        };
        match acl {
            // A directory may have only a default ACL.
            Err(ClientError::Posix(forebay_types::Errno::NoData)) => Ok((attr, bytes::Bytes::new())),
            acl => Ok((attr, acl?)),
        }
    }
}
