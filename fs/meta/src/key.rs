//! The key layout of the metadata store.
//!
//! All replicas on a host share one store. Every key starts with the state prefix ([`StatePrefix`]: `m` or `n`), the shard (2
//! bytes) and a table letter. All numbers are big-endian, so byte order is numeric order.
//!
//! A replica's state is under one of the two prefixes, and a snapshot from another replica is written under the other.
//! The key `l` + shard (2 bytes) holds the prefix in use. It is switched in the same batch that updates the log.
//!
//! | table | rest of the key | value |
//! |---|---|---|
//! | `@` | session 8, stripe 16, number 8 | empty: the session has [pinned](crate::data::pins) the stripe |
//! | `A` | | index and term of the last entry applied (8 + 8 bytes) |
//! | `B` | | the group's members, as consensus encodes them |
//! | `C` | | counters |
//! | `D` | fs 4, directory 8, name | dentry |
//! | `E` | fs 4, inode 8, offset 8 | length and location of an extent; never a hole |
//! | `F` | fs 4 | inodes and bytes in use |
//! | `G` | time 8 + 4, stripe 16 | empty: the stripe may be erased from that time on |
//! | `H` | placement group 4, slot 1 | current drive of a slot that was reassigned |
//! | `I` | fs 4, inode 8 | inode |
//! | `J` | fs 4, inode 8 | a fragmented file's extent count after its last defragmentation |
//! | `K` | fs 4, directory 8, cookie 8 | name, inode and kind |
//! | `L` | stripe 16 | empty: the stripe is live and degraded |
//! | `M` | fs 4, directory 8, inode 8 | transaction that moves that directory out of this one |
//! | `N` | fs 4, directory 8, name | transaction that has locked the name |
//! | `O` | fs 4, inode 8 | empty: the inode is an orphan |
//! | `P` | session 8, sequence 8 | reply to a mutation, or the transaction that will produce it |
//! | `Q` | source shard 2, number 8, step 4 | reply to another shard's step |
//! | `R` | source shard 2 | number below which that shard's transactions are forgotten (8 bytes) |
//! | `S` | stripe 16 | stripe, allocated here or borrowed |
//! | `T` | number 8 | transaction this shard drives |
//! | `U` | session 8, stripe 16 | empty: the session allocated the stripe and has not committed it |
//! | `V` | fs 4, owner 9 | the owner's usage in this shard |
//! | `W` | fs 4, owner 9 | the owner's budget in this shard |
//! | `X` | fs 4, inode 8, name | extended attribute's value |
//! | `Y` | fs 4, owner 9 | the owner's quota (shard 0) |
//! | `Z` | session 8 | session |
//! | `b` | stripe 16, borrower 2, number 8 | cross-shard reference (loan) to the stripe, stored by both shards |
//! | `c` | any | state of the cluster group (shard 0), opaque to this crate |
//! | `d` | fs 4 | empty: the filesystem is deleted, or is being deleted |
//! | `e` | fs 4 | the filesystem's deduplication totals |
//! | `h` | fs 4, hash 32 | [hint](crate::data::dedup) that says where a block is stored |
//! | `k` | stripe 16 | the shards whose data was [moved](crate::data::moved) out of the stripe |
//! | `r` | fs 4, copy 4, snapshot 4 | empty: the shard has begun that clone or restore |
//! | `s` | fs 4 | the filesystem's snapshots, its pause and its cursors |
//! | `t` | | empty: the shard has allocated tagged stripes |
//! | `v` | `D`, `I`, `K` or `X`, the rest of that row's key, 0, until 4 | a [version](crate::snapshot) of the row; empty if there was none |
//!
//! The versions of an extent are in `E`, under [`FsId::history`] and with the same suffix as in `v`. There a hole means
//! that there was no row.
//!
//! An owner is a letter (`d`, `g`, `u`) and an 8-byte number. Values are the types of [`crate::record`], except in `A`,
//! `B`, `R` and `c`.

use forebay_env::Key;
use forebay_types::{FsId, InodeId, OpId, Owner, PgId, SessionId, ShardId, StripeId, Timestamp};
use forebay_wire::meta::{Loan, TxnId};

/// One of the two key prefixes under which a replica's state can be stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum StatePrefix {
    M = b'm',
    N = b'n',
}

impl StatePrefix {
    /// The prefix of a state that was not installed from a snapshot.
    pub const FIRST: Self = Self::M;

    pub fn other(self) -> Self {
        match self {
            Self::M => Self::N,
            Self::N => Self::M,
        }
    }
}

/// The key that stores which prefix is in use.
pub(crate) fn slot_in_use(shard: ShardId) -> Key {
    let mut key = Key::from(b"l");
    key.extend_from_slice_copy(&shard.0.to_be_bytes());
    key
}

/// The table of pins. It sorts before the stripes, which fsck checks against it.
pub(crate) const PINS: u8 = b'@';
/// The table of the deduplication index.
pub(crate) const HINTS: u8 = b'h';
/// The table of inode records.
pub(crate) const INODES: u8 = b'I';
/// The table of cross-shard stripe references.
pub(crate) const LOANS: u8 = b'b';
/// The table of each filesystem's clone and restores.
pub(crate) const COPIES: u8 = b'r';
/// The table of each filesystem's snapshots.
pub(crate) const SNAPSHOTS: u8 = b's';
/// The table of the versions of rows other than extents.
pub(crate) const VERSIONS: u8 = b'v';

/// Builds the keys of one shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys(pub StatePrefix, pub ShardId);

/// A half-open key range.
pub(crate) type Range = (Key, Key);

impl Keys {
    /// The common prefix of a table's keys.
    fn head(self, table: u8) -> [u8; 4] {
        let [high, low] = self.1.0.to_be_bytes();
        [self.0 as u8, high, low, table]
    }

    fn table(self, table: u8, parts: &[&[u8]]) -> Key {
        let mut key = Key::from(&self.head(table));
        for part in parts {
            key.extend_from_slice_copy(part);
        }
        key
    }

    fn inode_table(self, table: u8, fs: FsId, ino: InodeId, rest: &[u8]) -> Key {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&self.head(table));
        bytes[4..8].copy_from_slice(&fs.0.to_be_bytes());
        bytes[8..16].copy_from_slice(&ino.0.to_be_bytes());
        let Some(room) = bytes.get_mut(16..16 + rest.len()) else {
            return Key::from_vec([&bytes[..16], rest].concat());
        };
        room.copy_from_slice(rest);
        let mut key = Key::from(bytes);
        key.truncate(16 + rest.len());
        key
    }

    pub fn applied(self) -> Key {
        self.table(b'A', &[])
    }
    pub fn members(self) -> Key {
        self.table(b'B', &[])
    }
    pub fn cluster(self, key: &[u8]) -> Key {
        self.table(b'c', &[key])
    }
    pub fn counters(self) -> Key {
        self.table(b'C', &[])
    }
    pub fn dentry(self, fs: FsId, dir: InodeId, name: &[u8]) -> Key {
        self.inode_table(b'D', fs, dir, name)
    }
    pub fn extent(self, fs: FsId, ino: InodeId, offset: u64) -> Key {
        self.inode_table(b'E', fs, ino, &offset.to_be_bytes())
    }
    pub fn usage(self, fs: FsId) -> Key {
        self.table(b'F', &[&fs.0.to_be_bytes()])
    }
    pub fn deleted(self, fs: FsId) -> Key {
        self.table(b'd', &[&fs.0.to_be_bytes()])
    }
    pub fn snapshots(self, fs: FsId) -> Key {
        self.table(SNAPSHOTS, &[&fs.0.to_be_bytes()])
    }
    pub fn copy(self, fs: FsId, id: FsId, snapshot: FsId) -> Key {
        self.table(COPIES, &[&fs.0.to_be_bytes(), &id.0.to_be_bytes(), &snapshot.0.to_be_bytes()])
    }
    pub fn garbage(self, at: Timestamp, stripe: StripeId) -> Key {
        self.table(b'G', &[&order(at), &stripe.to_bytes()])
    }
    /// All garbage stripes that may be erased at `now`.
    pub fn garbage_until(self, now: Timestamp) -> Range {
        let mut end = self.table(b'G', &[&order(now)]);
        end.extend_from_slice_copy(&[0xff; 17]);
        (self.table(b'G', &[]), end)
    }
    pub fn slot(self, pg: PgId, index: u8) -> Key {
        self.table(b'H', &[&pg.0.to_be_bytes(), &[index]])
    }
    /// All reassigned slots of a placement group.
    pub fn slots_of(self, pg: PgId) -> Range {
        let start = self.table(b'H', &[&pg.0.to_be_bytes()]);
        let end = after(&start);
        (start, end)
    }
    pub fn inode(self, fs: FsId, ino: InodeId) -> Key {
        self.inode_table(INODES, fs, ino, &[])
    }
    pub fn ragged(self, fs: FsId, ino: InodeId) -> Key {
        self.inode_table(b'J', fs, ino, &[])
    }
    pub fn cookie(self, fs: FsId, dir: InodeId, cookie: u64) -> Key {
        self.inode_table(b'K', fs, dir, &cookie.to_be_bytes())
    }
    pub fn lacking(self, stripe: StripeId) -> Key {
        self.table(b'L', &[&stripe.to_bytes()])
    }
    pub fn moving(self, fs: FsId, dir: InodeId, moved: InodeId) -> Key {
        self.inode_table(b'M', fs, dir, &moved.0.to_be_bytes())
    }
    pub fn intent(self, fs: FsId, dir: InodeId, name: &[u8]) -> Key {
        self.inode_table(b'N', fs, dir, name)
    }
    pub fn orphan(self, fs: FsId, ino: InodeId) -> Key {
        self.inode_table(b'O', fs, ino, &[])
    }
    pub fn reply(self, id: OpId) -> Key {
        self.table(b'P', &[&id.session.0.to_be_bytes(), &id.sequence.to_be_bytes()])
    }
    pub fn answer(self, txn: TxnId, step: u32) -> Key {
        self.table(b'Q', &[&txn.source.0.to_be_bytes(), &txn.number.to_be_bytes(), &step.to_be_bytes()])
    }
    pub fn forgotten(self, source: ShardId) -> Key {
        self.table(b'R', &[&source.0.to_be_bytes()])
    }
    pub fn stripe(self, stripe: StripeId) -> Key {
        self.table(b'S', &[&stripe.to_bytes()])
    }
    pub fn moved(self, stripe: StripeId) -> Key {
        self.table(b'k', &[&stripe.to_bytes()])
    }
    pub fn loan(self, loan: &Loan) -> Key {
        let TxnId { source, number } = loan.txn;
        self.table(LOANS, &[&loan.stripe.to_bytes(), &source.0.to_be_bytes(), &number.to_be_bytes()])
    }
    /// All loans of a stripe.
    pub fn loans_of(self, stripe: StripeId) -> Range {
        let start = self.table(LOANS, &[&stripe.to_bytes()]);
        let end = after(&start);
        (start, end)
    }
    /// All keys of a stripe table that belong to a placement group.
    pub fn of_group(self, table: u8, pg: PgId) -> Range {
        let start = self.table(table, &[&pg.0.to_be_bytes()]);
        let end = after(&start);
        (start, end)
    }
    pub fn pin(self, session: SessionId, stripe: StripeId, number: u64) -> Key {
        self.table(PINS, &[&session.0.to_be_bytes(), &stripe.to_bytes(), &number.to_be_bytes()])
    }
    /// All pins that a session has on a stripe.
    pub fn pins_of(self, session: SessionId, stripe: StripeId) -> Range {
        let start = self.table(PINS, &[&session.0.to_be_bytes(), &stripe.to_bytes()]);
        let end = after(&start);
        (start, end)
    }
    pub fn hint(self, fs: FsId, hash: &[u8; 32]) -> Key {
        self.table(HINTS, &[&fs.0.to_be_bytes(), hash])
    }
    pub fn dedup_totals(self, fs: FsId) -> Key {
        self.table(b'e', &[&fs.0.to_be_bytes()])
    }
    pub fn has_tagged(self) -> Key {
        self.table(b't', &[])
    }
    pub fn txn(self, number: u64) -> Key {
        self.table(b'T', &[&number.to_be_bytes()])
    }
    pub fn uncommitted(self, session: SessionId, stripe: StripeId) -> Key {
        self.table(b'U', &[&session.0.to_be_bytes(), &stripe.to_bytes()])
    }
    fn owner_table(self, table: u8, fs: FsId, owner: Owner) -> Key {
        let (kind, number) = match owner {
            Owner::Directory(ino) => (b'd', ino.0),
            Owner::Group(gid) => (b'g', u64::from(gid)),
            Owner::User(uid) => (b'u', u64::from(uid)),
        };
        self.table(table, &[&fs.0.to_be_bytes(), &[kind], &number.to_be_bytes()])
    }
    pub fn owner(self, fs: FsId, owner: Owner) -> Key {
        self.owner_table(b'V', fs, owner)
    }
    pub fn budget(self, fs: FsId, owner: Owner) -> Key {
        self.owner_table(b'W', fs, owner)
    }
    pub fn quota(self, fs: FsId, owner: Owner) -> Key {
        self.owner_table(b'Y', fs, owner)
    }
    /// All keys of a table that belong to a filesystem.
    pub fn of_fs(self, table: u8, fs: FsId) -> Range {
        let start = self.table(table, &[&fs.0.to_be_bytes()]);
        let end = after(&start);
        (start, end)
    }
    pub fn xattr(self, fs: FsId, ino: InodeId, name: &[u8]) -> Key {
        self.inode_table(b'X', fs, ino, name)
    }
    pub fn session(self, session: SessionId) -> Key {
        self.table(b'Z', &[&session.0.to_be_bytes()])
    }

    /// Adds the shard's prefix to a key that begins with its table letter.
    pub fn whole(self, rest: &[u8]) -> Key {
        let mut key = Key::from(&self.head(0)[..3]);
        key.extend_from_slice_copy(rest);
        key
    }

    /// All keys of the shard under this prefix.
    pub fn everything(self) -> Range {
        let mut start = Key::from(&[self.0 as u8]);
        start.extend_from_slice_copy(&self.1.0.to_be_bytes());
        let end = after(&start);
        (start, end)
    }
    /// All keys of a table.
    pub fn all(self, table: u8) -> Range {
        (self.table(table, &[]), self.table(table + 1, &[]))
    }
    /// All keys of a table that belong to an inode.
    pub fn of_inode(self, table: u8, fs: FsId, ino: InodeId) -> Range {
        let start = self.inode_table(table, fs, ino, &[]);
        let end = after(&start);
        (start, end)
    }
    /// All keys of a table that belong to a session.
    pub fn of_session(self, table: u8, session: SessionId) -> Range {
        let start = self.table(table, &[&session.0.to_be_bytes()]);
        let end = after(&start);
        (start, end)
    }
}

/// The first key after all that begin with `prefix`.
pub(crate) fn after(prefix: &[u8]) -> Key {
    let mut end = Key::from(prefix);
    while let Some(last) = end.last_mut() {
        if *last < 0xff {
            *last += 1;
            break;
        }
        end.pop();
    }
    end
}

/// Encodes a time as 12 bytes that sort chronologically, including times before 1970.
fn order(at: Timestamp) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&((at.secs as u64) ^ (1 << 63)).to_be_bytes());
    bytes[8..].copy_from_slice(&at.nanos.to_be_bytes());
    bytes
}

/// The big-endian number at offset `at` in a key; 0 if the key is too short.
pub(crate) fn number(key: &[u8], at: usize) -> u64 {
    key.get(at..at + 8).and_then(|b| b.try_into().ok()).map_or(0, u64::from_be_bytes)
}

/// Whether one log entry typically reads this row many times: an inode record or the counters.
pub(crate) fn is_hot_row(key: &[u8]) -> bool {
    is_inode(key) || key.get(3) == Some(&b'C')
}

/// Whether the key is that of an inode record.
pub(crate) fn is_inode(key: &[u8]) -> bool {
    key.get(3) == Some(&INODES)
}

/// The shard that a key belongs to.
pub(crate) fn shard_of(key: &[u8]) -> ShardId {
    ShardId(key.get(1..3).and_then(|b| b.try_into().ok()).map_or(0, u16::from_be_bytes))
}

/// The filesystem in a key of a per-inode table.
pub(crate) fn fs_of(key: &[u8]) -> FsId {
    FsId(key.get(4..8).and_then(|b| b.try_into().ok()).map_or(0, u32::from_be_bytes))
}

/// The owner in a key of a per-owner table; `None` if the key holds no valid owner.
pub(crate) fn owner_of(key: &[u8]) -> Option<Owner> {
    owner_at(key.get(8..)?)
}

/// Decodes an owner from its nine bytes.
pub(crate) fn owner_at(bytes: &[u8]) -> Option<Owner> {
    let number = number(bytes, 1);
    match bytes.first()? {
        b'd' => Some(Owner::Directory(InodeId(number))),
        b'g' => Some(Owner::Group(u32::try_from(number).ok()?)),
        b'u' => Some(Owner::User(u32::try_from(number).ok()?)),
        _ => None,
    }
}

/// The inode in a key of a per-inode table.
pub(crate) fn ino_of(key: &[u8]) -> InodeId {
    InodeId(number(key, 8))
}

/// The copy and its source in a key of [`COPIES`].
pub(crate) fn copy_of(key: &[u8]) -> (FsId, FsId) {
    let both = number(key, 8);
    (FsId((both >> 32) as u32), FsId(both as u32))
}

/// The placement group and slot in a key of the slot table.
pub(crate) fn slot_of(key: &[u8]) -> (PgId, u8) {
    let pg = key.get(4..8).and_then(|b| b.try_into().ok()).map_or(0, u32::from_be_bytes);
    (PgId(pg), key.get(8).copied().unwrap_or(0))
}

/// The stripe at the end of a key.
pub(crate) fn stripe_of(key: &[u8]) -> StripeId {
    let tail = key.len().saturating_sub(16);
    StripeId::from_bytes(key[tail..].try_into().unwrap_or_default())
}

/// The stripe in a key of the pin table, with or without the shard's prefix.
pub(crate) fn stripe_of_pin(key: &[u8]) -> StripeId {
    stripe_of(&key[..key.len().saturating_sub(8)])
}

/// The stripe in a key of the loan table.
pub(crate) fn stripe_of_loan(key: &[u8]) -> StripeId {
    stripe_of(&key[..key.len().min(20)])
}

#[cfg(test)]
#[path = "key_tests.rs"]
mod tests;
