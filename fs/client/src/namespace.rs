//! Changes of the namespace. Each is one RPC to the responsible shard, plus one for the attributes if the inode is on
//! another shard.

pub(crate) mod accesses;
pub(crate) mod attributes;
pub(crate) mod busy_directories;
pub(crate) mod local;
pub(crate) mod parts;
pub(crate) mod path;
pub(crate) mod reader;
pub(crate) mod sorted;

use bytes::Bytes;
use forebay_types::{Attr, Cred, FileKind, InodeId, NewMode};
use forebay_wire::meta::{MetaReply, MutateOp, NewNode, ReadOp, RenameHow};
use tokio::time::Instant;

use crate::ClientError;
use crate::filesystem::Filesystem;
use crate::journal::{Entry, Subject};
use crate::leases::Change;
use crate::shard::reply;

/// A directory entry that was found or created.
#[derive(Clone, Debug)]
pub struct NewEntry {
    /// The inode's attributes, including its number.
    pub attr: Attr,
    /// Whether this call created it.
    pub created: bool,
}

/// Whether a name is a real entry, not `.` or `..`.
pub(crate) fn is_plain(name: &[u8]) -> bool {
    name != b"." && name != b".."
}

/// Extracts the attributes from a reply that must contain them.
pub(crate) fn expect_attr(reply: MetaReply) -> Result<Attr, ClientError> {
    match reply {
        MetaReply::Attr(attr) => Ok(attr),
        _ => Err(ClientError::UnexpectedReply { what: "an inode's attributes" }),
    }
}

pub(crate) fn expect_done(reply: MetaReply) -> Result<(), ClientError> {
    match reply {
        MetaReply::Error(_) => Err(ClientError::UnexpectedReply { what: "a mutation" }),
        _ => Ok(()),
    }
}

impl Filesystem {
    /// [`Self::entry`] for the reply to a create. An entry that already existed is not cached, because it may be newer
    /// than the cached directory.
    async fn entry_now(&self, change: Change, reply: MetaReply) -> Result<NewEntry, ClientError> {
        if let MetaReply::Entry { ino, kind, created: true, .. } = &reply {
            change.becomes(Some((*ino, *kind)));
        }
        self.names.entry(reply).await
    }

    /// Creates a file, symlink, pipe, socket or device. An existing entry is returned, or is an error with `exclusive`.
    pub async fn create(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        node: NewNode,
        mode: impl Into<NewMode>,
        exclusive: bool,
    ) -> Result<NewEntry, ClientError> {
        let mode = mode.into();
        let create = |parent: InodeId| {
            let (name_bytes, node) = (Bytes::copy_from_slice(name), node.clone());
            let op = MutateOp::Create { parent, name: name_bytes, node, mode, exclusive, open: false, content: None };
            self.make_in(cred, parent, name, op)
        };
        self.names.placed((parent, name), create).await
    }

    /// Creates an entry in the given partition of its directory.
    async fn make_in(&self, cred: &Cred, parent: InodeId, name: &[u8], op: MutateOp) -> Result<NewEntry, ClientError> {
        let began = Instant::now();
        let entry = self.add_entry(cred, parent, name, op).await?;
        if entry.created && entry.attr.kind != FileKind::Directory {
            self.names.note_change(parent, began, Some(&entry.attr));
        }
        Ok(entry)
    }

    /// [`Self::make_in`] for a caller that notes the [burst](crate::namespace::busy_directories) itself.
    async fn add_entry(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        op: MutateOp,
    ) -> Result<NewEntry, ClientError> {
        let change = self.shards.leases.change(parent, name);
        let reply = self.shards.mutate(parent.shard(), cred, op).await?;
        let entry = self.entry_now(change, reply).await?;
        self.files.quota_grants.note_parent(&entry.attr, parent);
        Ok(entry)
    }

    /// Creates a file and opens it for reading and writing, whatever its mode. An existing file is returned unopened,
    /// or is an error with `exclusive`. Close an opened file with [`Self::release`].
    pub async fn create_open(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        mode: NewMode,
        exclusive: bool,
    ) -> Result<NewEntry, ClientError> {
        self.names.placed((parent, name), |parent| self.create_open_in(cred, parent, name, mode, exclusive)).await
    }

    async fn create_open_in(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        mode: NewMode,
        exclusive: bool,
    ) -> Result<NewEntry, ClientError> {
        let (name_bytes, node) = (Bytes::copy_from_slice(name), NewNode::File);
        let op = MutateOp::Create { parent, name: name_bytes, node, mode, exclusive, open: true, content: None };
        let (known, began) = (self.shards.opens.registrations(parent.shard()), Instant::now());
        let entry = self.add_entry(cred, parent, name, op).await?;
        if entry.created {
            let (is_on_shard, parts) = (self.made_open(entry.attr.ino, known).await?, &self.shards.leases.parts);
            // A delegated directory has no bursts, unless it is a partition.
            let may_be_busy = is_on_shard || parts.layout(parts.home(parent)).is_some();
            if may_be_busy && self.names.note_change(parent, began, Some(&entry.attr)) {
                self.shards.opens.lock().close_in_batch(entry.attr.ino);
            }
        }
        Ok(entry)
    }

    /// Creates and opens an unnamed file in a directory (`O_TMPFILE`). The last [`Self::release`] deletes it, unless it
    /// is `linkable` and [`Self::link`] has given it a name.
    pub async fn tmpfile(
        &self,
        cred: &Cred,
        parent: InodeId,
        mode: NewMode,
        linkable: bool,
    ) -> Result<Attr, ClientError> {
        let op = MutateOp::Tmpfile { parent, mode, linkable };
        let known = self.shards.opens.registrations(parent.shard());
        let reply = self.shards.mutate(parent.shard(), cred, op).await?;
        let entry = self.names.entry(reply).await?;
        self.made_open(entry.attr.ino, known).await?;
        Ok(entry.attr)
    }

    /// Records the open of a newly created file. `known` is the shard's registration count from before the create.
    /// Returns false if the file is open only in a mirror.
    async fn made_open(&self, ino: InodeId, known: u64) -> Result<bool, ClientError> {
        self.shards.opens.lock().open(ino, true);
        let is_on_shard = !self.shards.leases.delegations.is_open(ino);
        if is_on_shard {
            self.shards.leases.recorder.set(Subject::Created(ino), || Some(Entry::Created { ino }));
            self.shards.opens.tell(ino);
        }
        self.files.open(ino);
        if self.shards.opens.registrations(ino.shard()) != known {
            // The session registered during the create, so the new leader may not know that this file is open.
            let op = ReadOp::Open { ino, read: false, write: false, turn: self.shards.leases.next_attempt() };
            expect_done(self.shards.read(ino.shard(), &Cred::ROOT, op).await?)?;
        }
        Ok(is_on_shard)
    }

    /// Creates a directory.
    pub async fn mkdir(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        mode: impl Into<NewMode>,
    ) -> Result<Attr, ClientError> {
        let mode = mode.into();
        let make = |parent: InodeId| {
            let op = MutateOp::Mkdir { parent, name: Bytes::copy_from_slice(name), mode };
            self.make_in(cred, parent, name, op)
        };
        self.names.placed((parent, name), make).await.map(|entry| entry.attr)
    }

    /// Removes an entry that is not a directory.
    pub async fn unlink(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
        self.names.placed((parent, name), |parent| self.unlink_in(cred, parent, name)).await
    }

    async fn unlink_in(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
        let (change, began) = (self.shards.leases.change(parent, name), Instant::now());
        let (op, delegations) =
            (MutateOp::Unlink { parent, name: Bytes::copy_from_slice(name) }, &self.shards.leases.delegations);
        let file = if self.files.dirty_bytes() > 0 { delegations.find(|it| it.find(parent, name)) } else { None };
        expect_done(self.shards.mutate(parent.shard(), cred, op).await?)?;
        if let Some(ino) =
            file.filter(|ino| delegations.find(|it| it.is_deleted(*ino)) && !self.shards.opens.is_open(*ino))
        {
            // Its write-back after close would have the log sent, only to find the file gone.
            self.files.drop_dirty(ino);
        }
        self.names.note_change(parent, began, None);
        change.becomes(None);
        Ok(())
    }

    /// Removes the entry of the regular file `old`, or makes it a link of `new`, unless that file has changed. See
    /// [`MutateOp::ReplaceUnchanged`] for the errors. It needs cluster level 5.
    pub async fn replace_unchanged(
        &self,
        cred: &Cred,
        (parent, name): (InodeId, &[u8]),
        old: &Attr,
        new: Option<InodeId>,
    ) -> Result<(), ClientError> {
        let (old, content) = (old.ino, old.content());
        let replace = |parent: InodeId| async move {
            let _change = self.shards.leases.change(parent, name);
            let op = MutateOp::ReplaceUnchanged { parent, name: Bytes::copy_from_slice(name), old, content, new };
            expect_done(self.shards.mutate(parent.shard(), cred, op).await?)
        };
        self.names.placed((parent, name), replace).await
    }

    /// Removes an empty directory.
    pub async fn rmdir(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
        self.names.placed((parent, name), |parent| self.rmdir_in(cred, parent, name)).await
    }

    async fn rmdir_in(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
        let expected = self.shards.leases.expected(parent, name);
        let change = self.shards.leases.change(parent, name);
        let op = MutateOp::Rmdir { parent, name: Bytes::copy_from_slice(name), expected };
        expect_done(self.shards.mutate(parent.shard(), cred, op).await?)?;
        self.names.prefetcher.state.subtrees.lock().removed(parent, self.shards.leases.now());
        change.becomes(None);
        Ok(())
    }

    /// Renames an entry.
    pub async fn rename(
        &self,
        cred: &Cred,
        from: (InodeId, &[u8]),
        to: (InodeId, &[u8]),
        how: RenameHow,
    ) -> Result<(), ClientError> {
        let rename =
            |[parent, new_parent]: [InodeId; 2]| self.rename_in(cred, (parent, from.1), (new_parent, to.1), how);
        self.names.placed_both([from, to], rename).await
    }

    async fn rename_in(
        &self,
        cred: &Cred,
        from: (InodeId, &[u8]),
        to: (InodeId, &[u8]),
        how: RenameHow,
    ) -> Result<(), ClientError> {
        let leases = &self.shards.leases;
        let moved = leases.name(from.0, from.1).flatten();
        let here = leases.delegations.look(|mirrors| mirrors.find(from.0, from.1));
        if let Some(ino) = moved.map(|(ino, _)| ino).or(here) {
            // The cached entry is about to be dropped, and the choice of a delegation needs it.
            if here.is_none() {
                leases.lookup_hints().note(from.0, &Bytes::copy_from_slice(from.1), Some(ino));
            }
            self.write_back.settle_closed(ino).await?;
        }
        let (known_to, expected) = (leases.name(to.0, to.1), leases.expected(to.0, to.1));
        let (from_change, to_change) = (leases.change(from.0, from.1), leases.change(to.0, to.1));
        let op = MutateOp::Rename {
            parent: from.0,
            name: Bytes::copy_from_slice(from.1),
            new_parent: to.0,
            new_name: Bytes::copy_from_slice(to.1),
            how,
            expected,
        };
        let answer = self.shards.mutate_answer(from.0.shard(), cred, op, None).await?;
        let now = leases.lock().renamed(from_change.place(), to_change.place(), (how, moved, known_to), &answer);
        reply(answer).and_then(expect_done)?;
        for (change, now) in [from_change, to_change].into_iter().zip(now) {
            if let Some(now) = now {
                change.becomes(now);
            }
        }
        Ok(())
    }

    /// Creates a hard link.
    pub async fn link(&self, cred: &Cred, ino: InodeId, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        self.names.placed((parent, name), |parent| self.link_in(cred, ino, parent, name)).await
    }

    async fn link_in(&self, cred: &Cred, ino: InodeId, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        let _change = self.shards.leases.change(parent, name);
        let op = MutateOp::Link { ino, parent, name: Bytes::copy_from_slice(name) };
        expect_done(self.shards.mutate(parent.shard(), cred, op).await?)?;
        self.getattr(ino).await
    }
}
