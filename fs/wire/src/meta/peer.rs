//! What shards ask of each other: the steps of operations over more than one.

use bytes::Bytes;
use forebay_types::{
    Acl, Cred, Errno, FileKind, FsId, Geometry, InodeId, LifetimeClass, SessionId, ShardId, StripeId, Timestamp,
};
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::MetaReply;
use super::{MovedName, PartFacts, RenameHow};

/// A transaction over two shards: the source shard and its own number for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct TxnId {
    /// The shard that drives it.
    pub source: ShardId,
    /// That shard's number, never reused, starting at 1.
    pub number: u64,
}

/// A step that one shard asks of another. Asking twice is harmless: the answer is kept until `forget_below`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PeerStep {
    /// The transaction.
    pub txn: TxnId,
    /// Which of its steps, from 0.
    pub step: u32,
    /// The source has the answers to all its transactions below this number.
    pub forget_below: u64,
    /// The filesystem.
    pub fs: FsId,
    /// The session whose operation it is part of.
    pub author: SessionId,
    /// When the source decided it.
    pub now: Timestamp,
    /// What to do.
    pub action: PeerAction,
}

/// A stripe that the shard which allocated it keeps for another one, whose files name it. Both have a record of this.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct Loan {
    /// The stripe; its id says who lends.
    pub stripe: StripeId,
    /// The transaction that asked for it; its source borrows.
    pub txn: TxnId,
    /// How the stripe is cut.
    pub geometry: Geometry,
    /// Bytes in each of its chunks.
    pub chunk_bytes: u32,
}

impl Loan {
    /// Who lends, and who borrows.
    #[must_use]
    pub fn shards(&self) -> [ShardId; 2] {
        [self.stripe.shard(), self.txn.source]
    }
}

/// A directory that is to get another parent.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirMove {
    /// The directory.
    pub ino: InodeId,
    /// The parent that it has.
    pub from: InodeId,
    /// Its new parent, or a part of that.
    pub into: InodeId,
}

/// What a step of a rename may be refused for that other shards know. They are asked just before the step is, whose answer, which is kept,
/// says what came of that.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Look {
    /// Who renames.
    pub cred: Cred,
    /// Inodes that a sticky directory may keep for their owners, and whether he was found to own each.
    pub owns: Vec<(InodeId, bool)>,
    /// Directories that move: none, one, or two that change places.
    pub moves: Vec<DirMove>,
    /// Why they may not be moved; `Again` until the tree was looked at, and where another move is in the way.
    pub refused: Option<Errno>,
}

/// The name that a rename gives.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewName {
    /// The directory, or a part of it.
    pub parent: InodeId,
    /// The name.
    pub name: Bytes,
    /// The inode that is to get it.
    pub ino: InodeId,
    /// What that is.
    pub kind: FileKind,
    /// The whole directory that it comes from. Within that no directory moves, whatever `look` says.
    pub from: InodeId,
    /// What becomes of what has the name.
    pub how: RenameHow,
    /// What the source's log takes to have the name.
    pub expected: Option<InodeId>,
    /// The directory whose quota the inode counts for; `parent` has to count for the same, else `CrossDevice`.
    pub quota_dir: Option<InodeId>,
    /// Who asks, and what else it may be refused for.
    pub look: Look,
}

/// What one shard asks of another.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum PeerAction {
    /// Make the inode of a new directory.
    MakeDirectory {
        /// Its number, chosen by the source.
        ino: InodeId,
        /// Its parent.
        parent: InodeId,
        /// Permission bits, as they are to be, and [`forebay_types::frozen::MODE_BIT`].
        mode: u16,
        /// Owner.
        uid: u32,
        /// Group.
        gid: u32,
        /// Lifetime class.
        class: LifetimeClass,
        /// Its access control list, where its mode does not say all.
        acl: Option<Box<Acl>>,
        /// The list that what is made in it begins with.
        default_acl: Option<Box<Acl>>,
        /// The directory whose quota it counts for.
        quota_dir: Option<InodeId>,
    },
    /// Mark a directory dying if it is empty; `NotEmpty` if not. A dying directory takes no new names, until it is
    /// either revived or, by `DropLink`, gone. Answered with [`MetaReply::Layout`] where it is split: then its other parts have
    /// to be closed in the same way.
    KillDirectory {
        /// The directory.
        ino: InodeId,
    },
    /// A directory marked dying lives again: the removal did not go through.
    ReviveDirectory {
        /// The directory.
        ino: InodeId,
    },
    /// One more name for a file. Answered with its attributes.
    AddLink {
        /// The file.
        ino: InodeId,
        /// The directory whose quota it has to count for, as the directory of the new name does; else `CrossDevice`.
        quota_dir: Option<InodeId>,
    },
    /// One name fewer for a file, or the end of a dying directory; with none left it goes once nobody has it open.
    DropLink {
        /// The inode.
        ino: InodeId,
        /// Where given: refuse with `NotPermitted` unless this user owns it (the sticky bit of the directory it is in).
        owner: Option<u32>,
    },
    /// [`Self::DropLink`] of files that a client's log has taken names from; of those that there are.
    DropLinks {
        /// They, at most as many as a log message has operations.
        inodes: Vec<InodeId>,
    },
    /// Put the reserved name into the directory, replacing what has it.
    InsertName {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Bytes,
        /// The inode.
        ino: InodeId,
        /// What it is.
        kind: FileKind,
    },
    /// A directory was moved: its parent is another now.
    SetParent {
        /// The directory.
        ino: InodeId,
        /// Its new parent.
        parent: InodeId,
    },
    /// Keep what a look has come to, where the new name is reserved already (asked of the source itself). One that refuses is also asked for
    /// in the place of the other steps of its round: those that were not done by then never are.
    Check(Look),
    /// A directory that `PlaceName` has marked as moving, for an exchange, has its new parent or stays.
    MoveDone {
        /// Where it had its name.
        dir: InodeId,
        /// The directory.
        moved: InodeId,
    },
    /// The rename does not take place: the name is free again.
    ReleaseName {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Bytes,
    },
    /// Make a part of a directory that is being split.
    MakePart {
        /// Its number, chosen by the source.
        ino: InodeId,
        /// The directory.
        dir: InodeId,
        /// Which part.
        index: u16,
        /// Of how many.
        of: u16,
        /// What it has of the directory.
        facts: PartFacts,
    },
    /// A part follows what has changed of its directory.
    SetPart {
        /// The part.
        ino: InodeId,
        /// What it has of the directory from now on.
        facts: PartFacts,
        /// Where the time of the last change was set by hand: that.
        mtime: Option<Timestamp>,
    },
    /// Keep others off the next names that are to move from a directory to its parts. Asked of the directory's own shard,
    /// where its names may be held by others meanwhile: then it is not done, and asked again.
    TakeNames {
        /// The directory.
        dir: InodeId,
    },
    /// These names are in the part from now on. Nobody asks for them there before the directory says so.
    GiveNames {
        /// The part.
        part: InodeId,
        /// They.
        names: Vec<MovedName>,
    },
    /// Remove an empty directory. One that is split is closed as by `KillDirectory` instead, and its other parts have to be:
    /// then the answer is [`MetaReply::Layout`].
    RemoveDirectory {
        /// The directory.
        ino: InodeId,
        /// Where given: only this user may, else `NotPermitted`.
        owner: Option<u32>,
    },
    /// Check that a rename may put a name into a directory, and do so: [`MetaReply::Placed`]. Where the source has something to see to first,
    /// everybody else is kept off the name until `InsertName` or `ReleaseName`: [`MetaReply::Reserved`]. [`MetaReply::Done`] where the inode
    /// has the name already.
    PlaceName(Box<NewName>),
    /// An inode was renamed: it was changed then. Nothing happens where it is gone by now.
    Moved {
        /// The inode.
        ino: InodeId,
        /// What it is.
        kind: FileKind,
    },
    /// Keep stripes until they are returned, all or none: `Stale` where one is not live.
    Lend {
        /// At most [`forebay_types::limits::EXTENTS_PER_COPY`].
        loans: Vec<Loan>,
    },
    /// Nothing of the borrower names these stripes any more.
    Return {
        /// At most [`forebay_types::limits::EXTENTS_PER_COPY`].
        loans: Vec<Loan>,
    },
}
