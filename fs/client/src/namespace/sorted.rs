//! Lists a directory in the byte order of its names.

use bytes::Bytes;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{MetaReply, ReadOp, SortedEntry};

use crate::ClientError;
use crate::filesystem::Filesystem;

/// A name, and what its directory's shard knows of its inode.
#[derive(Clone, Debug)]
pub struct NamedInode {
    pub name: Bytes,
    pub ino: InodeId,
    /// Its file type.
    pub kind: FileKind,
    /// Its attributes, and the requested extended attribute if it has that and the caller may read it. `None` if the
    /// caller has to ask for both.
    pub details: Option<(Attr, Option<Bytes>)>,
}

/// Consecutive names of a directory.
#[derive(Clone, Debug)]
pub struct SortedPage {
    /// In byte order, without `.` and `..`. Empty only at the end.
    pub entries: Vec<NamedInode>,
    /// Whether no name follows.
    pub is_last: bool,
}

/// Entries of one partition, and whether it has no more.
type PartPage = (Vec<SortedEntry>, bool);

/// Merges pages up to the first name after which one of them may have more. A name that is moving can be in two.
fn merge(pages: Vec<PartPage>) -> PartPage {
    let unfinished = pages.iter().filter(|(_, is_last)| !is_last);
    let until = unfinished.filter_map(|(entries, _)| entries.last()).map(|last| last.name.clone()).min();
    // The later read comes first, so that its copy stays.
    let mut all: Vec<SortedEntry> = pages.into_iter().rev().flat_map(|(entries, _)| entries).collect();
    all.retain(|entry| until.as_ref().is_none_or(|until| entry.name <= until));
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|a, b| a.name == b.name);
    (all, until.is_none())
}

impl Filesystem {
    /// Returns about `limit` entries of a directory from the name `from` on, each with its value of `xattr`, which must
    /// be in the `user` namespace. The cost does not depend on `from`.
    pub async fn list_sorted(
        &self,
        cred: &Cred,
        dir: &Attr,
        from: &[u8],
        limit: u32,
        xattr: &[u8],
    ) -> Result<SortedPage, ClientError> {
        self.shards.log().send().await?;
        // A quarter more than an even share, because the merge ends with the partition that is densest here.
        let limit = if dir.parts == 0 { limit } else { (limit / u32::from(dir.parts)).saturating_mul(5) / 4 + 8 };
        let (from, xattr) = (Bytes::copy_from_slice(from), Bytes::copy_from_slice(xattr));
        let read = |part| {
            let op = ReadOp::ReadSorted { part, from: from.clone(), limit, xattr: xattr.clone() };
            self.read_sorted(cred, (dir.ino, part), op)
        };
        // The directory comes first: a name that leaves it during a split has reached its partition before.
        let (first, others) = read(dir.ino).await?;
        let others: Vec<_> = others.into_iter().map(read).collect();
        let others = futures::future::try_join_all(others).await?.into_iter().map(|(page, _)| page);
        let (entries, is_last) = merge(std::iter::once(first).chain(others).collect());
        let describe = |SortedEntry { name, ino, kind, attr, xattr }| {
            // The attributes of a split directory are those of all its partitions.
            let attr = attr.filter(|attr: &Attr| attr.parts == 0);
            NamedInode { name, ino, kind, details: attr.map(|attr| (self.names.local.with_local_changes(attr), xattr)) }
        };
        Ok(SortedPage { entries: entries.into_iter().map(describe).collect(), is_last })
    }

    /// Reads a page of one partition of a directory. Also returns the other partitions, if it is the first.
    async fn read_sorted(
        &self,
        cred: &Cred,
        (dir, part): (InodeId, InodeId),
        op: ReadOp,
    ) -> Result<(PartPage, Vec<InodeId>), ClientError> {
        match self.shards.read(part.shard(), cred, op).await {
            Ok(MetaReply::Sorted { entries, end, others }) => Ok(((entries, end), others)),
            // The partition was removed with its directory.
            Err(ClientError::Posix(Errno::NoEntry)) if part != dir => Ok(((Vec::new(), true), Vec::new())),
            Ok(_) => Err(ClientError::UnexpectedReply { what: "a sorted listing" }),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
#[path = "sorted_tests.rs"]
mod tests;
