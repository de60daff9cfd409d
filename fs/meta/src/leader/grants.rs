//! Builds the leader's replies to reads and mutations, with the leases granted in them, and decides when a read may be
//! answered.

mod subtrees;

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use forebay_env::Kv;
use forebay_types::{
    Attr, Cred, Errno, FileKind, FsId, InodeId, LeaseMode, OpId, SessionId, Timestamp, is_planted, limits,
};
use forebay_wire::lease::{leased_inode, permissions_of, users_of};
use forebay_wire::meta::{
    DirEntry, Grant, MetaAnswer, MetaError, MetaReply, MutateOp, Mutation, ReadOp, SnapshotRead, SortedEntry,
};

use crate::error::ShardError;
use crate::leader::early_read::EarlyRead;
use crate::leader::held_replies::LeaderLeases;
use crate::leader::lease::{Exclusive, Inquiry, LeasePriority, LeaseTable};
use crate::leader::open::OpenTable;
use crate::leader::write_grants::try_write_lease;
use crate::namespace::dir::moving_names;
use crate::shard::Shard;
use crate::touch::{made_by_client, revealed_inode, written};

/// The sender of a read request.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    pub fs: FsId,
    pub session: SessionId,
    /// The credentials of the calling user.
    pub cred: &'a Cred,
}

/// The inodes that a read waits for other sessions to flush or release. The read is retried after every change to the
/// lease table, so its reply is only built once none are left. It also has the read's questions to other sessions.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct PendingFlushes(Vec<InodeId>, Inquiry);

impl PendingFlushes {
    /// Creates the set from a list of inodes.
    #[cfg(test)]
    pub fn of(inodes: &[InodeId]) -> Self {
        Self(inodes.to_vec(), Inquiry::default())
    }

    /// Keeps those of `inodes` that cannot be read yet, and returns whether there are none. Checks all of them, so that
    /// their revocations run concurrently.
    fn retain_blocked(
        &mut self,
        inodes: impl IntoIterator<Item = InodeId>,
        mut may_read: impl FnMut(InodeId) -> bool,
    ) -> bool {
        self.0 = inodes.into_iter().filter(|ino| !may_read(*ino)).collect();
        self.0.is_empty()
    }
}

/// Serves a read from applied state and grants the leases that go with the reply.
///
/// Returns `Ok(None)` if the read must wait, usually for another session to release a conflicting lease. The revocation
/// has then been queued; call again when the lease table changes. Pass an empty `pending_flushes` on the first call and the same
/// value on each retry.
pub fn try_read<K: Kv>(
    shard: &Shard<K>,
    opens: &mut OpenTable,
    table: &mut LeaseTable,
    times: (u64, Timestamp),
    by: Requester<'_>,
    op: &ReadOp,
    pending_flushes: &mut PendingFlushes,
) -> Result<Option<MetaAnswer>, ShardError> {
    finish_read(shard, opens, table, times, by, (op, None), pending_flushes)
}

/// [`try_read`] that takes the reply from [`Shard::read_early`], if that is still current.
pub fn finish_read<K: Kv>(
    shard: &Shard<K>,
    opens: &mut OpenTable,
    table: &mut LeaseTable,
    (now, wall): (u64, Timestamp),
    by: Requester<'_>,
    (op, early): (&ReadOp, Option<EarlyRead>),
    pending_flushes: &mut PendingFlushes,
) -> Result<Option<MetaAnswer>, ShardError> {
    let early = early.filter(|_| opens.is_registered(by.session)).and_then(|early| early.if_current(shard));
    // A snapshot never changes, so it needs no leases.
    if by.fs.is_snapshot() {
        return Ok(Some(early.unwrap_or_else(|| shard.read(by.fs, by.session, by.cred, op, opens)).into()));
    }
    table.make_room(now);
    let here = |ino: &InodeId| ino.shard() == shard.id();
    let before = std::mem::take(&mut pending_flushes.0);
    if !pending_flushes.retain_blocked(before, |ino| table.may_read((by.fs, ino), by.session, now)) {
        return Ok(None);
    }
    match op {
        ReadOp::WriteLease { ino, range, ahead } => {
            return Ok(match shard.read(by.fs, by.session, by.cred, op, opens) {
                MetaReply::Attr(attr) if here(ino) => try_write_lease(table, now, by, attr, (*range, ahead)),
                refused => Some(refused.into()),
            });
        }
        ReadOp::Snapshot(SnapshotRead::Flush { id }) if by.cred.uid == 0 => {
            let is_flushed = is_planted("unflushed-snapshots") || table.flushed(by.fs, *id, now);
            return Ok(is_flushed.then(|| MetaReply::Done.into()));
        }
        ReadOp::Snapshot(SnapshotRead::Unsent { inodes }) if by.cred.uid == 0 => {
            let sessions = forebay_wire::meta::SnapshotReply::Unsent(table.unsent(by.fs, inodes.as_deref(), now));
            return Ok(Some(MetaReply::Snapshot(Box::new(sessions)).into()));
        }
        &ReadOp::CheckUse { ino, runs } => {
            if runs {
                opens.note_run((by.fs, ino), by.session);
            } else if shard.attr(by.fs, ino)?.is_none_or(|attr| attr.mode & 0o111 == 0) {
                return Ok(Some(MetaReply::Done.into()));
            }
            let others = opens.possible_users((by.fs, ino), by.session, !runs);
            let is_used = table.is_used((by.fs, users_of(ino, !runs)), &others, &mut pending_flushes.1, now);
            let reply = |is_used| if is_used { MetaReply::Error(Errno::Busy.into()) } else { MetaReply::Done };
            return Ok(is_used.map(reply).map(MetaAnswer::from));
        }
        ReadOp::Close { ino, .. } => table.revoke_ranges((by.fs, *ino), by.session, now),
        _ => {}
    }
    if !may_reveal(shard, table, now, by, op) {
        return Ok(None);
    }
    let mut op = op;
    let unknown;
    if let ReadOp::Delegate { dir, known: Some(known) } = op
        && known.era != table.era()
    {
        unknown = ReadOp::Delegate { dir: *dir, known: None };
        op = &unknown;
    }
    if let Break(answer) = take_exclusive(shard, table, now, by, op) {
        return Ok(answer);
    }
    if let ReadOp::GetAttrs { inodes } = op {
        let of_here = inodes.iter().copied().filter(here);
        if !pending_flushes.retain_blocked(of_here, |ino| table.may_read((by.fs, ino), by.session, now)) {
            return Ok(None);
        }
    }
    let mut reply = early.unwrap_or_else(|| shard.read(by.fs, by.session, by.cred, op, opens));
    if let ReadOp::OpenNext { turn, heard, .. } = op {
        let files = if let MetaReply::Opened(files) = &reply { &files[..] } else { &[] };
        let found = files.iter().map(|file| file.attr.ino);
        if !pending_flushes.retain_blocked(found, |ino| table.may_read((by.fs, ino), by.session, now)) {
            return Ok(None);
        }
        // Do this even if there is nothing to open, because the session acknowledges an empty reply too.
        if !opens.begin_ahead(by.session, *turn, *heard) {
            return Ok(Some(MetaReply::Error(MetaError::Busy).into()));
        }
    }
    let mut grants = GrantBuilder { shard, table, now, fs: by.fs, to: by.session, grants: Vec::new() };
    if let (MetaReply::Entry { ino, attr: Some(_), .. }, ReadOp::Lookup { .. }) = (&reply, op)
        && !grants.table.may_read((by.fs, *ino), by.session, now)
    {
        return Ok(None);
    }
    grants.for_reply(&mut reply, op, opens, wall)?;
    let grants = grants.grants;
    Ok(Some(MetaAnswer { reply, grants, stale: Vec::new() }))
}

/// Whether the requester may see the inode that `op` reveals. If not, the conflicting lease is being revoked.
fn may_reveal<K: Kv>(shard: &Shard<K>, table: &mut LeaseTable, now: u64, by: Requester<'_>, op: &ReadOp) -> bool {
    let here = |ino: &InodeId| ino.shard() == shard.id();
    // For `Delegate`, skip the downgrade: the current holder's lease is revoked completely instead.
    if let Some(ino) = revealed_inode(op).filter(|ino| here(ino) && !matches!(op, ReadOp::Delegate { .. })) {
        let inode = (by.fs, ino);
        return match op {
            // A session that is releasing its lease on a file may wait for page reads in flight, and so for this reply.
            // It does not wait for reads that need the next lease (`must`), so those can be held.
            ReadOp::Extents { must, .. } if table.is_being_revoked(inode, by.session) => !must,
            _ => table.may_read(inode, by.session, now),
        };
    }
    true
}

/// The inodes that the [moving](LeaseTable::begin_moving) names of one directory, or of all, refer to now. A request has
/// claimed only those that it found, but will remove these, with whatever a client does to them locally.
fn moving_inodes<K: Kv>(shard: &Shard<K>, table: &LeaseTable, fs: FsId, dir: Option<InodeId>) -> BTreeSet<InodeId> {
    let dirs = table.moving().filter(|((of, at), _)| *of == fs && dir.is_none_or(|dir| dir == *at));
    let names = dirs.flat_map(|((_, at), names)| names.iter().map(move |name| (*at, name)));
    names.filter_map(|(at, name)| shard.find(fs, at, name).ok()?).map(|(ino, _)| ino).collect()
}

/// Takes the exclusive leases that `op` asks for. It breaks with a refusal, or with `None` if the read must wait.
fn take_exclusive<K: Kv>(
    shard: &Shard<K>,
    table: &mut LeaseTable,
    now: u64,
    by: Requester<'_>,
    op: &ReadOp,
) -> ControlFlow<Option<MetaAnswer>> {
    let here = |ino: &InodeId| ino.shard() == shard.id();
    if let ReadOp::Delegate { dir, .. } = op
        && here(dir)
    {
        match shard.may_delegate(by.fs, *dir) {
            Ok(_) if table.spreads_subdirectories((by.fs, *dir), by.session, now) => {
                return Break(Some(MetaReply::Error(Errno::Again.into()).into()));
            }
            Ok(parent) if moving_inodes(shard, table, by.fs, Some(parent)).contains(dir) => return Break(None),
            Ok(_) => {}
            Err(error) => return Break(Some(MetaReply::Error(error).into())),
        }
        match table.exclusive((by.fs, *dir), by.session, LeasePriority::TimeSliced, now) {
            Exclusive::Granted => {}
            Exclusive::Wait => return Break(None),
            Exclusive::Refused => return Break(Some(MetaReply::Error(Errno::Again.into()).into())),
        }
    }
    if let ReadOp::Adopt { inodes } = op {
        let wanted = inodes.iter().filter(|ino| here(ino));
        // Request all the leases before waiting, so that their revocations run concurrently.
        let asked: Vec<Exclusive> =
            wanted.map(|ino| table.exclusive((by.fs, *ino), by.session, LeasePriority::UnlessContended, now)).collect();
        if asked.contains(&Exclusive::Wait) {
            return Break(None);
        }
    }
    if let ReadOp::Acquire { inodes, with_extents } = op
        && let Some(&ino) = inodes.first().filter(|ino| here(ino))
        && shard.may_acquire(by.fs, ino, *with_extents)
    {
        table.end_own_contention((by.fs, ino), by.session, now);
        if table.exclusive((by.fs, ino), by.session, LeasePriority::UnlessContended, now) == Exclusive::Wait {
            return Break(None);
        }
    }
    if let ReadOp::Exclusive { ino, must } = op
        && here(ino)
    {
        let priority = if *must { LeasePriority::Required } else { LeasePriority::UnlessContended };
        if table.exclusive((by.fs, *ino), by.session, priority, now) == Exclusive::Wait {
            return Break(None);
        }
    }
    Continue(())
}

/// What the leader must remember of a mutation to build its reply after it is applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MutationContext {
    fs: FsId,
    id: OpId,
    acknowledged_below: u64,
    /// Whether the file it creates is opened for writing.
    opens: bool,
    /// The inodes that the client created under a delegation.
    made: BTreeSet<InodeId>,
    /// The inodes that it has read. Their access times may have changed without a revocation.
    accessed: Vec<InodeId>,
}

impl MutationContext {
    /// Extracts that information from a mutation.
    pub fn of(mutation: &Mutation) -> Self {
        let Mutation { fs, id, acknowledged_below, ref op, .. } = *mutation;
        let opens = matches!(op, MutateOp::Create { open: true, .. } | MutateOp::Tmpfile { .. });
        let accessed = if matches!(op, MutateOp::AccessedAll { .. }) { op.inodes() } else { Vec::new() };
        Self { fs, id, acknowledged_below, opens, accessed, made: made_by_client(op) }
    }

    /// Builds the reply with its lease grants. Call this once the reply may be sent.
    pub fn answer<K: Kv>(
        self,
        shard: &Shard<K>,
        leader_leases: &mut LeaderLeases,
        now: u64,
        mut reply: MetaReply,
    ) -> Result<MetaAnswer, ShardError> {
        let own_changes = leader_leases.take_own_changes(self.id, self.acknowledged_below);
        let (table, to) = (&mut leader_leases.table, self.id.session);
        let (mut grants, mut stale) =
            (GrantBuilder { shard, table, now, fs: self.fs, to, grants: Vec::new() }, Vec::new());
        for ino in self.accessed.iter().take(limits::ACCESSES_PER_MESSAGE).filter(|ino| !own_changes.contains(ino)) {
            grants.renewed(*ino)?;
        }
        for ino in own_changes {
            if !grants.renewed(ino)? {
                stale.push(ino);
            }
        }
        // Omit the attributes if this or another session may have unflushed changes; the client requests them
        // separately. Otherwise reread them: this may be a retry, and changes may have been flushed since the mutation
        // was applied.
        if let MetaReply::Entry { ino, attr: attr @ Some(_), .. } = &mut reply {
            if !grants.table.is_complete((self.fs, *ino), to, now) {
                *attr = None;
            } else if ino.shard() == shard.id() {
                *attr = shard.attr(self.fs, *ino)?;
            }
        }
        match reply {
            MetaReply::Entry { ino, created: true, .. } if self.opens => grants.exclusive(ino)?,
            MetaReply::Entry { ino, created: true, .. } => grants.shared(ino)?,
            // No other session has seen the new inodes yet.
            MetaReply::Logged { .. } => {
                for ino in self.made {
                    grants.made(ino)?;
                }
            }
            _ => {}
        }
        let grants = grants.grants;
        Ok(MetaAnswer { reply, grants, stale })
    }
}

/// Whether a mutation may be proposed, once no other session holds its inodes exclusively. A client's operation log is
/// accepted only if the client still holds exclusive leases on all inodes it names, since other sessions may otherwise
/// have changed them. The exception is a retry of a log that was already applied, which only fetches the stored reply.
pub fn can_propose<K: Kv>(shard: &Shard<K>, table: &LeaseTable, mutation: &Mutation) -> Result<bool, ShardError> {
    let delegated = |ino: &InodeId| table.writes_behind((mutation.fs, *ino), mutation.id.session);
    let is_log = matches!(mutation.op, MutateOp::Logged { .. });
    let may = !is_log || written(&mutation.op).iter().filter(|ino| ino.shard() == shard.id()).all(delegated);
    Ok(may || shard.has_stored_reply(mutation.id)?)
}

/// Collects the lease grants for one reply.
struct GrantBuilder<'a, K: Kv> {
    shard: &'a Shard<K>,
    table: &'a mut LeaseTable,
    now: u64,
    fs: FsId,
    to: SessionId,
    grants: Vec<Grant>,
}

impl<K: Kv> GrantBuilder<'_, K> {
    fn push(&mut self, attr: Attr, mode: LeaseMode, for_us: Option<u32>) {
        self.grants.push(Grant { attr, mode, for_us, after: self.table.last_revocation(self.to) });
    }

    fn add(&mut self, ino: InodeId, mode: Option<LeaseMode>) -> Result<bool, ShardError> {
        self.add_as(ino, None, mode)
    }

    /// Adds a grant of `mode`, if any, and returns whether it did. `known` holds the attributes if they were just read.
    fn add_as(&mut self, ino: InodeId, known: Option<&Attr>, mode: Option<LeaseMode>) -> Result<bool, ShardError> {
        let Some(mode) = mode else { return Ok(false) };
        let attr = match known {
            Some(attr) => Some(*attr),
            None => self.shard.attr(self.fs, ino)?,
        };
        match attr {
            Some(attr) => {
                self.push(attr, mode, None);
                Ok(true)
            }
            // The inode has been deleted, so there is nothing to cache.
            None => {
                self.table.give(self.to, (self.fs, ino), None, 0);
                Ok(false)
            }
        }
    }

    /// Repeats the grant of a lease that the session holds, with current attributes. Returns whether it holds one.
    fn renewed(&mut self, ino: InodeId) -> Result<bool, ShardError> {
        // A permissions lease is not renewed. The client drops it, and asks again if it needs one.
        let mode = self.table.has((self.fs, ino), self.to).filter(|_| leased_inode(ino) == ino);
        self.add(ino, mode)
    }

    /// Grants a shared lease, unless the inode is on another shard.
    fn shared(&mut self, ino: InodeId) -> Result<(), ShardError> {
        self.shared_as(ino, None).map(drop)
    }

    /// [`Self::shared`] with the attributes if they were just read. Returns whether the lease was granted.
    fn shared_as(&mut self, ino: InodeId, known: Option<&Attr>) -> Result<bool, ShardError> {
        if ino.shard() != self.shard.id() || !self.table.may_read((self.fs, ino), self.to, self.now) {
            return Ok(false);
        }
        match self.table.share((self.fs, ino), self.to, self.now) {
            Some(mode) => self.add_as(ino, known, Some(mode)),
            None => self.grant_short_ttl(ino, known).map(|()| false),
        }
    }

    /// Grants a short TTL on a directory that could not be leased.
    fn grant_short_ttl(&mut self, ino: InodeId, known: Option<&Attr>) -> Result<(), ShardError> {
        let attr = match known {
            Some(attr) => Some(*attr),
            None => self.shard.attr(self.fs, ino)?,
        };
        if let Some(attr) = attr.filter(|attr| attr.kind == FileKind::Directory)
            && let Some(short_ttl) = self.table.short_ttl((self.fs, ino), self.to, self.now)
            // A lock does not change the version, so the client would go on using what it has cached of that name.
            && moving_names(&self.shard.view(Timestamp::default()), self.fs, ino).is_ok_and(|names| names.is_empty())
        {
            self.push(attr, LeaseMode::Shared, Some((short_ttl / 1000) as u32));
        }
        Ok(())
    }

    /// Grants the exclusive lease on an inode that the client created under a delegation.
    fn made(&mut self, ino: InodeId) -> Result<(), ShardError> {
        // An inode that was removed again gets no lease.
        let Some(attr) = self.shard.attr(self.fs, ino)? else { return Ok(()) };
        // Read this first: `made` may revoke the lease at once, and that revocation must come after the grant.
        let after = self.table.last_revocation(self.to);
        if self.table.made((self.fs, ino), self.to, self.now) {
            self.grants.push(Grant { attr, mode: LeaseMode::Exclusive, for_us: None, after });
        }
        Ok(())
    }

    /// Grants an exclusive lease if no other lease conflicts, and returns whether it did.
    fn exclusive_or_nothing(&mut self, ino: InodeId) -> Result<bool, ShardError> {
        let granted = self.table.exclusive((self.fs, ino), self.to, LeasePriority::IfFree, self.now);
        Ok(granted == Exclusive::Granted && self.add(ino, Some(LeaseMode::Exclusive))?)
    }

    /// Grants an exclusive lease if no other lease conflicts, and otherwise tries a shared one.
    fn exclusive(&mut self, ino: InodeId) -> Result<(), ShardError> {
        let granted = self.table.exclusive((self.fs, ino), self.to, LeasePriority::IfFree, self.now);
        if granted == Exclusive::Granted {
            self.add(ino, Some(LeaseMode::Exclusive))?;
            return Ok(());
        }
        self.shared(ino)
    }
}

impl<K: Kv> GrantBuilder<'_, K> {
    /// Grants the leases that go with the reply to a read, and removes from the reply what the requester may not keep.
    fn for_reply(
        &mut self,
        reply: &mut MetaReply,
        op: &ReadOp,
        opens: &mut OpenTable,
        wall: Timestamp,
    ) -> Result<(), ShardError> {
        match (&mut *reply, op) {
            (MetaReply::Entry { ino, attr: attr @ Some(_), .. }, ReadOp::Lookup { parent, .. }) => {
                self.shared(*parent)?;
                self.shared_as(*ino, attr.as_ref())?;
                // Omit the attributes if the requester itself may have newer, unflushed ones; it gets them separately.
                *attr = attr.take().filter(|_| self.table.is_complete((self.fs, *ino), self.to, self.now));
            }
            (
                MetaReply::Entry { .. } | MetaReply::Error(MetaError::Posix(Errno::NoEntry)),
                ReadOp::Lookup { parent, .. },
            ) => self.shared(*parent)?,
            (MetaReply::Error(_), _) => {}
            (MetaReply::Entries { entries, .. }, ReadOp::ReadDir { dir, .. } | ReadOp::ReadPart { part: dir, .. }) => {
                self.shared(*dir)?;
                self.for_listing(entries)?;
            }
            (MetaReply::Sorted { entries, .. }, _) => self.omit_unflushed(entries),
            (MetaReply::Opened(files), ReadOp::OpenNext { dir, .. }) => {
                self.shared(*dir)?;
                let mut given = Vec::with_capacity(files.len());
                for file in std::mem::take(files) {
                    let ino = file.attr.ino;
                    if self.shared_as(ino, Some(&file.attr))? && opens.open_ahead((self.fs, ino), self.to) {
                        given.push(file);
                    }
                }
                *files = given;
            }
            (MetaReply::Attr(attr), ReadOp::Open { ino, write: true, .. }) if attr.kind == FileKind::Regular => {
                self.exclusive(*ino)?;
                if is_planted("shared-exclusives") {
                    self.push(*attr, LeaseMode::Exclusive, None);
                }
            }
            (MetaReply::Delegated(delegated), ReadOp::Delegate { dir, .. }) => {
                (delegated.now, delegated.era) = (wall, self.table.era());
                self.exclusive(*dir)?;
            }
            (_, ReadOp::GetAttrs { inodes }) => {
                for ino in inodes.iter().take(limits::INODES_PER_STAT) {
                    self.shared(*ino)?;
                }
            }
            (MetaReply::Adopted(files), _) => self.for_adoption(files)?,
            (MetaReply::Acquired { now, files, .. }, _) => {
                *now = wall;
                let moving = moving_inodes(self.shard, self.table, self.fs, None);
                files.retain(|file| !moving.contains(&file.ino) || is_planted("overtaken-removals"));
                for file in std::mem::take(files) {
                    files.extend(self.exclusive_or_nothing(file.ino)?.then_some(file));
                }
            }
            (MetaReply::Listings(listings), _) => self.for_listings(listings)?,
            (MetaReply::Delegations(directories), _) => self.for_delegations(directories, wall)?,
            (
                _,
                ReadOp::Close { .. }
                | ReadOp::CloseAll { .. }
                | ReadOp::Statfs
                | ReadOp::PartAttr { .. }
                | ReadOp::Register { .. }
                | ReadOp::Fsck(_),
            ) => {}
            (MetaReply::Extents { attr, .. }, ReadOp::Extents { ino, must: true, .. }) => {
                let mode = self.table.share_contended((self.fs, *ino), self.to, self.now);
                self.add_as(*ino, Some(attr), mode)?;
            }
            (MetaReply::Attr(attr), ReadOp::Permissions { dir })
                if attr.kind == FileKind::Directory && dir.shard() == self.shard.id() =>
            {
                self.shared_as(*dir, Some(attr))?;
                if self.table.share_permissions((self.fs, *dir), self.to, self.now) {
                    self.push(Attr { ino: permissions_of(*dir), ..*attr }, LeaseMode::Shared, None);
                }
            }
            (MetaReply::Attr(attr) | MetaReply::Extents { attr, .. }, _) if revealed_inode(op) == Some(attr.ino) => {
                self.shared_as(attr.ino, Some(attr))?;
            }
            _ => {
                if let Some(ino) = revealed_inode(op) {
                    self.shared(ino)?;
                }
            }
        }
        Ok(())
    }

    fn for_adoption(&mut self, files: &mut Vec<(InodeId, Bytes)>) -> Result<(), ShardError> {
        for (ino, record) in std::mem::take(files) {
            if self.exclusive_or_nothing(ino)? {
                files.push((ino, record));
            }
        }
        Ok(())
    }

    fn for_listing(&mut self, entries: &mut [DirEntry]) -> Result<(), ShardError> {
        for entry in entries {
            let inode = (self.fs, entry.ino);
            // Omit attributes that another session may not have flushed; the client requests them separately. Start
            // the revocations for all files of the page now. A subdirectory stays delegated until a client reads it
            // directly.
            let is_directory = entry.kind == FileKind::Directory;
            entry.attr = entry.attr.take().filter(|_| match is_directory {
                true => self.table.is_current(inode, self.to, self.now),
                false => self.table.may_read(inode, self.to, self.now),
            });
            if entry.attr.is_some() {
                self.shared_as(entry.ino, entry.attr.as_ref())?;
            }
            entry.attr = entry.attr.take().filter(|_| self.table.is_complete(inode, self.to, self.now));
        }
        Ok(())
    }

    fn omit_unflushed(&mut self, entries: &mut [SortedEntry]) {
        for entry in entries.iter_mut().filter(|entry| entry.attr.is_some()) {
            let inode = (self.fs, entry.ino);
            let is_flushed = match entry.kind {
                FileKind::Directory => self.table.is_current(inode, self.to, self.now),
                _ => self.table.may_read(inode, self.to, self.now),
            };
            if !is_flushed || !self.table.is_complete(inode, self.to, self.now) {
                (entry.attr, entry.xattr) = (None, None);
            }
        }
    }
}
