//! What a leader may tell now, and what may be believed of it: answers to reads and to mutations, with the leases that go out
//! with them.

use std::collections::BTreeSet;

use forebay_env::Kv;
use forebay_types::{Attr, Cred, Errno, FileKind, FsId, InodeId, LeaseMode, OpId, SessionId, Timestamp, limits};
use forebay_wire::meta::{Grant, MetaAnswer, MetaError, MetaReply, MutateOp, Mutation, ReadOp};

use crate::beliefs::Beliefs;
use crate::error::ShardError;
use crate::lease::{Exclusive, LeaseTable, Wish};
use crate::open::OpenTable;
use crate::shard::Shard;
use crate::touch::{made_by_client, told_of, written};

/// Who reads.
#[derive(Clone, Copy, Debug)]
pub struct Asker<'a> {
    /// The filesystem.
    pub fs: FsId,
    /// The session.
    pub session: SessionId,
    /// On whose behalf.
    pub cred: &'a Cred,
}

/// Inodes of which others have not said all yet that a read waits for. It is looked at again whenever anybody has said something, so what it
/// is to be told is only put together when there are none left.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Unsaid(Vec<InodeId>);

impl Unsaid {
    /// These.
    #[cfg(test)]
    pub fn of(inodes: &[InodeId]) -> Self {
        Self(inodes.to_vec())
    }

    /// Asks for all of them at once, of whoever has them; whether there are none.
    fn are_none(
        &mut self,
        inodes: impl IntoIterator<Item = InodeId>,
        mut may_read: impl FnMut(InodeId) -> bool,
    ) -> bool {
        self.0 = inodes.into_iter().filter(|ino| !may_read(*ino)).collect();
        self.0.is_empty()
    }
}

/// Answers a read from what is applied, if that may be told now; where not, who is in the way has been asked. `unsaid`: nothing when it
/// is looked at first, and what that has made of it the next time.
pub fn read_now<K: Kv>(
    shard: &Shard<K>,
    opens: &mut OpenTable,
    table: &mut LeaseTable,
    (now, wall): (u64, Timestamp),
    by: Asker<'_>,
    op: &ReadOp,
    unsaid: &mut Unsaid,
) -> Result<Option<MetaAnswer>, ShardError> {
    let here = |ino: &InodeId| ino.shard() == shard.id();
    let Unsaid(before) = std::mem::take(unsaid);
    if !unsaid.are_none(before, |ino| table.may_read((by.fs, ino), by.session, now)) {
        return Ok(None);
    }
    // Whoever has a directory that is to be delegated is asked for all of it at once.
    if let Some(ino) = told_of(op).filter(|ino| here(ino) && !matches!(op, ReadOp::Delegate { .. })) {
        let inode = (by.fs, ino);
        let may = match op {
            // Whoever gives up what it believes of a file may wait for pages that are being read, so for this; but not for those that
            // wait for the next lease.
            ReadOp::Extents { must, .. } if table.is_giving(inode, by.session) => !must,
            _ => table.may_read(inode, by.session, now),
        };
        if !may {
            return Ok(None);
        }
    }
    let mut op = op;
    let unknown;
    if let ReadOp::Delegate { dir, known: Some(known) } = op
        && known.era != table.era()
    {
        unknown = ReadOp::Delegate { dir: *dir, known: None };
        op = &unknown;
    }
    if let ReadOp::Delegate { dir, .. } = op
        && here(dir)
    {
        match shard.may_delegate(by.fs, *dir) {
            Ok(parent) if table.is_moving((by.fs, parent)) => return Ok(None),
            Ok(_) => {}
            Err(error) => return Ok(Some(MetaReply::Error(error).into())),
        }
        match table.exclusive((by.fs, *dir), by.session, Wish::InTurn, now) {
            Exclusive::Granted => {}
            Exclusive::Wait => return Ok(None),
            Exclusive::Refused => return Ok(Some(MetaReply::Error(Errno::Again.into()).into())),
        }
    }
    if let ReadOp::Adopt { inodes } = op {
        let wanted = inodes.iter().filter(|ino| here(ino));
        // All are asked for at once, of whoever has them.
        let asked: Vec<Exclusive> =
            wanted.map(|ino| table.exclusive((by.fs, *ino), by.session, Wish::Gladly, now)).collect();
        if asked.contains(&Exclusive::Wait) {
            return Ok(None);
        }
    }
    if let ReadOp::Exclusive { ino, must } = op
        && here(ino)
    {
        let wish = if *must { Wish::Must } else { Wish::Gladly };
        if table.exclusive((by.fs, *ino), by.session, wish, now) == Exclusive::Wait {
            return Ok(None);
        }
    }
    if let ReadOp::GetAttrs { inodes } = op {
        let of_here = inodes.iter().copied().filter(here);
        if !unsaid.are_none(of_here, |ino| table.may_read((by.fs, ino), by.session, now)) {
            return Ok(None);
        }
    }
    let mut reply = shard.read(by.fs, by.session, by.cred, op, opens);
    if let ReadOp::OpenNext { turn, heard, .. } = op {
        let files = if let MetaReply::Opened(files) = &reply { &files[..] } else { &[] };
        let found = files.iter().map(|file| file.attr.ino);
        if !unsaid.are_none(found, |ino| table.may_read((by.fs, ino), by.session, now)) {
            return Ok(None);
        }
        // Also where there is nothing to open: the session hears that.
        if !opens.begin_ahead(by.session, *turn, *heard) {
            return Ok(Some(MetaReply::Error(MetaError::Busy).into()));
        }
    }
    let mut grants = Granting { shard, table, now, fs: by.fs, to: by.session, grants: Vec::new() };
    match (&mut reply, op) {
        (MetaReply::Entry { ino, attr: attr @ Some(_), .. }, ReadOp::Lookup { parent, .. }) => {
            if !grants.table.may_read((by.fs, *ino), by.session, now) {
                return Ok(None);
            }
            grants.shared(*parent)?;
            grants.shared_as(*ino, attr.as_ref())?;
            // What the asker has not said yet itself is asked for where it is.
            *attr = attr.take().filter(|_| grants.table.is_all((by.fs, *ino), by.session, now));
        }
        (
            MetaReply::Entry { .. } | MetaReply::Error(MetaError::Posix(Errno::NoEntry)),
            ReadOp::Lookup { parent, .. },
        ) => grants.shared(*parent)?,
        (MetaReply::Error(_), _) => {}
        (MetaReply::Entries { entries, .. }, ReadOp::ReadDir { dir, .. } | ReadOp::ReadPart { part: dir, .. }) => {
            grants.shared(*dir)?;
            for entry in entries {
                let inode = (by.fs, entry.ino);
                // What somebody else has not said yet is told when it is asked for on its own. They are asked for it now, for all of a
                // page at once; but a directory stays with who works in it until somebody looks at that.
                let is_directory = entry.kind == FileKind::Directory;
                entry.attr = entry.attr.take().filter(|_| match is_directory {
                    true => grants.table.is_true(inode, by.session, now),
                    false => grants.table.may_read(inode, by.session, now),
                });
                if entry.attr.is_some() {
                    grants.shared_as(entry.ino, entry.attr.as_ref())?;
                }
                entry.attr = entry.attr.take().filter(|_| grants.table.is_all(inode, by.session, now));
            }
        }
        (MetaReply::Opened(files), ReadOp::OpenNext { dir, .. }) => {
            grants.shared(*dir)?;
            let mut given = Vec::with_capacity(files.len());
            for file in std::mem::take(files) {
                let ino = file.attr.ino;
                if grants.shared_as(ino, Some(&file.attr))? && opens.open_ahead((by.fs, ino), by.session) {
                    given.push(file);
                }
            }
            *files = given;
        }
        (MetaReply::Attr(attr), ReadOp::Open { ino, write: true, .. }) if attr.kind == FileKind::Regular => {
            grants.exclusive(*ino)?;
        }
        (MetaReply::Delegated(delegated), ReadOp::Delegate { dir, .. }) => {
            (delegated.now, delegated.era) = (wall, grants.table.era());
            grants.exclusive(*dir)?;
        }
        (_, ReadOp::GetAttrs { inodes }) => {
            for ino in inodes.iter().take(limits::INODES_PER_STAT) {
                grants.shared(*ino)?;
            }
        }
        (MetaReply::Adopted(files), _) => {
            let mut given = Vec::new();
            for (ino, record) in std::mem::take(files) {
                if grants.exclusive_or_nothing(ino)? {
                    given.push((ino, record));
                }
            }
            *files = given;
        }
        (
            _,
            ReadOp::Close { .. }
            | ReadOp::CloseAll { .. }
            | ReadOp::Statfs
            | ReadOp::Introduce { .. }
            | ReadOp::Fsck(_),
        ) => {}
        (MetaReply::Extents { attr, .. }, ReadOp::Extents { ino, must: true, .. }) => {
            let mode = grants.table.share_in_dispute((by.fs, *ino), by.session, now);
            grants.add_as(*ino, Some(attr), mode)?;
        }
        (MetaReply::Attr(attr) | MetaReply::Extents { attr, .. }, _) if told_of(op) == Some(attr.ino) => {
            grants.shared_as(attr.ino, Some(attr))?;
        }
        _ => {
            if let Some(ino) = told_of(op) {
                grants.shared(ino)?;
            }
        }
    }
    let grants = grants.grants;
    Ok(Some(MetaAnswer { reply, grants, stale: Vec::new() }))
}

/// What has to be known of a mutation once it was carried out, to answer it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Asked {
    fs: FsId,
    id: OpId,
    acknowledged_below: u64,
    /// What it makes is open for writing.
    opens: bool,
    /// What its session has made by itself.
    made: BTreeSet<InodeId>,
}

impl Asked {
    /// Of this one.
    #[must_use]
    pub fn of(mutation: &Mutation) -> Self {
        let Mutation { fs, id, acknowledged_below, ref op, .. } = *mutation;
        let opens = matches!(op, MutateOp::Create { open: true, .. } | MutateOp::Tmpfile { .. });
        Self { fs, id, acknowledged_below, opens, made: made_by_client(op) }
    }

    /// The answer to it, when its author may be told.
    pub fn answer<K: Kv>(
        self,
        shard: &Shard<K>,
        beliefs: &mut Beliefs,
        now: u64,
        mut reply: MetaReply,
    ) -> Result<MetaAnswer, ShardError> {
        let own_changes = beliefs.take_own_changes(self.id, self.acknowledged_below);
        let (table, to) = (&mut beliefs.table, self.id.session);
        let (mut grants, mut stale) = (Granting { shard, table, now, fs: self.fs, to, grants: Vec::new() }, Vec::new());
        for ino in own_changes {
            if !grants.renewed(ino)? {
                stale.push(ino);
            }
        }
        // What has not been said yet by who knows, this session or another, is asked for on its own. It may have been said since this
        // was carried out: an answer may be asked for again.
        if let MetaReply::Entry { ino, attr: attr @ Some(_), .. } = &mut reply {
            if !grants.table.is_all((self.fs, *ino), to, now) {
                *attr = None;
            } else if ino.shard() == shard.id() {
                *attr = shard.attr(self.fs, *ino)?;
            }
        }
        match reply {
            MetaReply::Entry { ino, created: true, .. } if self.opens => grants.exclusive(ino)?,
            MetaReply::Entry { ino, created: true, .. } => grants.shared(ino)?,
            // Nobody else has seen them yet.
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

/// Whether a mutation of a session may be carried out here now, once nobody else writes behind what it names: a client's log
/// only where all that it names is delegated to it still, as others may have been there since; or where it was carried out before, and
/// only its answer is wanted.
pub fn may_carry_out<K: Kv>(shard: &Shard<K>, table: &LeaseTable, mutation: &Mutation) -> Result<bool, ShardError> {
    let delegated = |ino: &InodeId| table.writes_behind((mutation.fs, *ino), mutation.id.session);
    let is_log = matches!(mutation.op, MutateOp::Logged { .. });
    let may = !is_log || written(&mutation.op).iter().filter(|ino| ino.shard() == shard.id()).all(delegated);
    Ok(may || shard.has_answered(mutation.id)?)
}

/// Leases that go out with an answer.
struct Granting<'a, K: Kv> {
    shard: &'a Shard<K>,
    table: &'a mut LeaseTable,
    now: u64,
    fs: FsId,
    to: SessionId,
    grants: Vec<Grant>,
}

impl<K: Kv> Granting<'_, K> {
    fn push(&mut self, attr: Attr, mode: LeaseMode, for_us: Option<u32>) {
        self.grants.push(Grant { attr, mode, for_us, after: self.table.last_asked(self.to) });
    }

    fn add(&mut self, ino: InodeId, mode: Option<LeaseMode>) -> Result<bool, ShardError> {
        self.add_as(ino, None, mode)
    }

    /// `known`: its attributes, where they have just been read.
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
            // Gone since: there is nothing to believe.
            None => {
                self.table.give(self.to, (self.fs, ino), None, 0);
                Ok(false)
            }
        }
    }

    /// What it has already; whether it has.
    fn renewed(&mut self, ino: InodeId) -> Result<bool, ShardError> {
        let mode = self.table.has((self.fs, ino), self.to);
        self.add(ino, mode)
    }

    /// The right to believe; not of an inode of another shard.
    fn shared(&mut self, ino: InodeId) -> Result<(), ShardError> {
        self.shared_as(ino, None).map(drop)
    }

    /// [`Self::shared`] of an inode whose attributes may have just been read; whether it is given.
    fn shared_as(&mut self, ino: InodeId, known: Option<&Attr>) -> Result<bool, ShardError> {
        if ino.shard() != self.shard.id() || !self.table.may_read((self.fs, ino), self.to, self.now) {
            return Ok(false);
        }
        match self.table.share((self.fs, ino), self.to, self.now) {
            Some(mode) => self.add_as(ino, known, Some(mode)),
            None => self.for_a_moment(ino, known).map(|()| false),
        }
    }

    /// What may be believed of a directory that there is no lease of.
    fn for_a_moment(&mut self, ino: InodeId, known: Option<&Attr>) -> Result<(), ShardError> {
        let attr = match known {
            Some(attr) => Some(*attr),
            None => self.shard.attr(self.fs, ino)?,
        };
        if let Some(attr) = attr.filter(|attr| attr.kind == FileKind::Directory)
            && let Some(moment) = self.table.moment((self.fs, ino), self.to, self.now)
        {
            self.push(attr, LeaseMode::Shared, Some((moment / 1000) as u32));
        }
        Ok(())
    }

    /// What its session has made by itself.
    fn made(&mut self, ino: InodeId) -> Result<(), ShardError> {
        // What was removed again nobody has a lease of.
        let Some(attr) = self.shard.attr(self.fs, ino)? else { return Ok(()) };
        // It may be asked for at once.
        let after = self.table.last_asked(self.to);
        if self.table.made((self.fs, ino), self.to, self.now) {
            self.grants.push(Grant { attr, mode: LeaseMode::Exclusive, for_us: None, after });
        }
        Ok(())
    }

    /// The right to write behind, if that is in nobody's way; whether it is given.
    fn exclusive_or_nothing(&mut self, ino: InodeId) -> Result<bool, ShardError> {
        let granted = self.table.exclusive((self.fs, ino), self.to, Wish::IfFree, self.now);
        Ok(granted == Exclusive::Granted && self.add(ino, Some(LeaseMode::Exclusive))?)
    }

    /// The right to write behind, if that is in nobody's way; else to believe.
    fn exclusive(&mut self, ino: InodeId) -> Result<(), ShardError> {
        let granted = self.table.exclusive((self.fs, ino), self.to, Wish::IfFree, self.now);
        if granted == Exclusive::Granted {
            self.add(ino, Some(LeaseMode::Exclusive))?;
            return Ok(());
        }
        self.shared(ino)
    }
}
