//! Reads of whole subtrees, for clients that walk, change or remove them. The leader then drops what it cannot lease.

use std::collections::BTreeSet;

use forebay_types::{FileKind, InodeId, limits};
use forebay_wire::meta::{DelegatedDirectory, DirEntry, MetaReply, SUBTREE_ENTRIES};

use super::Reader;
use crate::error::Fault;
use crate::leader::open::OpenTable;
use crate::namespace::access::{self, READ, SEARCH, WRITE};
use crate::namespace::name::is_entry_name;

/// `.` and `..`, which also pay for a directory that is left out.
const DOTS: u64 = 2;
/// Long symlinks and ACLs make records large, and the reply must fit a message.
pub(super) const RECORD_BYTES: usize = limits::BODY_MAX_BYTES / 4;

fn subdirectories(entries: &[DirEntry]) -> Vec<InodeId> {
    let below = entries.iter().filter(|entry| entry.kind == FileKind::Directory && is_entry_name(&entry.name));
    below.map(|entry| entry.ino).collect()
}

impl Reader<'_> {
    /// Visits the unsplit directories of this shard on which the caller has the permissions `want`. `visit` returns a
    /// directory's subdirectories.
    fn walk(
        &self,
        dirs: &[InodeId],
        want: u16,
        mut visit: impl FnMut(InodeId) -> Result<Vec<InodeId>, Fault>,
    ) -> Result<(), Fault> {
        let (mut stack, mut left) = (Vec::from_iter(dirs.iter().rev().copied()), SUBTREE_ENTRIES);
        let mut seen = BTreeSet::new();
        while let Some(ino) = stack.pop().filter(|_| left >= DOTS) {
            if ino.shard() != self.tx.me || !seen.insert(ino) {
                continue;
            }
            left -= DOTS;
            let Some(dir) = self.tx.inode(self.fs, ino)?.filter(|dir| dir.is_dir()) else { continue };
            if dir.is_part() || dir.split().is_some() || dir.attr.size > left || !access::may(&dir, self.cred, want) {
                continue;
            }
            left -= dir.attr.size;
            match visit(ino) {
                Ok(below) => stack.extend(below.into_iter().rev()),
                Err(Fault::Refused(_)) => {}
                Err(broken) => return Err(broken),
            }
        }
        Ok(())
    }

    pub(super) fn list_subtrees(&self, dirs: &[InodeId]) -> Result<MetaReply, Fault> {
        let mut listings = Vec::new();
        self.walk(dirs, READ | SEARCH, |dir| {
            let listed = self.readdir(dir, (0, u64::MAX), SUBTREE_ENTRIES as u32, true, false, false)?;
            let MetaReply::Entries { entries, end: true } = listed else { return Ok(Vec::new()) };
            let below = subdirectories(&entries);
            listings.push((dir, entries));
            Ok(below)
        })?;
        Ok(MetaReply::Listings(listings))
    }

    pub(super) fn delegate_subtrees(&self, dirs: &[InodeId], opens: &OpenTable) -> Result<MetaReply, Fault> {
        let mut guesses = Vec::from_iter(dirs.iter().copied().filter(|ino| ino.shard() == self.tx.me));
        guesses.truncate(limits::INODES_PER_ADOPTION);
        self.tx.prefetch_inodes(self.fs, &guesses)?;
        let (mut dirs, mut uid) = (Vec::new(), None);
        for ino in guesses {
            let dir = self.tx.inode(self.fs, ino)?.filter(|inode| inode.is_dir());
            dirs.extend(dir.filter(|dir| *uid.get_or_insert(dir.attr.uid) == dir.attr.uid).map(|_| ino));
        }
        let (mut found, mut bytes) = (Vec::new(), 0);
        let mut fits = |record: &[u8]| {
            bytes += record.len();
            bytes <= RECORD_BYTES
        };
        self.walk(&dirs, READ | WRITE | SEARCH, |dir| {
            let delegated = self.delegate(dir, None)?;
            if !fits(&delegated.inode) {
                return Ok(Vec::new());
            }
            let is_closed_file = |entry: &&DirEntry| {
                entry.kind != FileKind::Directory
                    && entry.ino.shard() == self.tx.me
                    && !opens.holds(self.fs, self.session, entry.ino)
            };
            let inodes = Vec::from_iter(delegated.names.iter().filter(is_closed_file).map(|entry| entry.ino));
            let mut files = self.acquirable(&inodes)?;
            files.retain(|(_, record)| fits(record));
            let below = subdirectories(&delegated.names);
            found.push(DelegatedDirectory { dir, delegated, files });
            Ok(below)
        })?;
        Ok(MetaReply::Delegations(found))
    }
}
