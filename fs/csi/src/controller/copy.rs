//! Copies a volume, from the live filesystem or from a snapshot, with everything that `cp -a` keeps.

use std::collections::HashMap;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, SnapshotReader, WalkPage};
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{DirEntry, NewNode, SetAttr, SetTime, XattrWhen};

use crate::status::{Result, found};

type Outcome<T> = std::result::Result<T, ClientError>;

const PIECE_BYTES: u64 = 1 << 20;

pub enum Origin {
    /// Files share their data with their copies.
    Live,
    Snapshot(SnapshotReader),
}

/// Calls a method that the filesystem and a snapshot both have.
macro_rules! either {
    ($origin:expr, $fs:expr, $method:ident($($argument:expr),*)) => {
        match $origin {
            Origin::Live => $fs.$method($($argument),*).await,
            Origin::Snapshot(reader) => reader.$method($($argument),*).await,
        }
    };
}

impl Origin {
    /// Gives the empty directory or image `to` the contents and the attributes of `top`.
    pub async fn copy(&self, fs: &Filesystem, top: Attr, to: InodeId) -> Result<()> {
        if top.kind != FileKind::Directory {
            self.copy_data(fs, &top, to).await?;
            return Ok(self.copy_attributes(fs, &top, to).await?);
        }
        let tree = if let Self::Snapshot(reader) = self { reader.tree() } else { fs.tree() };
        let (mut walk, mut linked) = (tree.walk(top.ino, (top, to)), HashMap::new());
        while let Some(WalkPage { context: (dir, copy), entries, is_last, .. }) = walk.next().await {
            // A pod may delete from a live volume meanwhile.
            let entries = found(entries)?.unwrap_or_default();
            // A static source may be above the copy.
            for entry in entries.iter().filter(|entry| entry.ino != to) {
                if let Some(below) = found(self.copy_entry(fs, entry, copy, &mut linked).await)?.flatten() {
                    walk.enter(entry.ino, below);
                }
            }
            // Last, so that its entries neither inherit its default ACL nor change its times.
            if is_last {
                found(self.copy_attributes(fs, &dir, copy).await)?;
            }
        }
        Ok(())
    }

    /// Returns a directory and its copy, which is still empty.
    async fn copy_entry(
        &self,
        fs: &Filesystem,
        entry: &DirEntry,
        into: InodeId,
        linked: &mut HashMap<InodeId, InodeId>,
    ) -> Outcome<Option<(Attr, InodeId)>> {
        let (root, attr) = (Cred::ROOT, either!(self, fs, getattr(entry.ino))?);
        if let Some(first) = linked.get(&attr.ino) {
            return fs.link(&root, *first, into, &entry.name).await.map(|_| None);
        }
        let node = match (attr.kind, self) {
            (FileKind::Directory, _) => return Ok(Some((attr, fs.mkdir(&root, into, &entry.name, 0o700).await?.ino))),
            (FileKind::Regular, _) => NewNode::File,
            (FileKind::Symlink, Self::Live) => NewNode::Symlink(fs.readlink(&root, attr.ino).await?),
            (FileKind::Symlink, Self::Snapshot(reader)) => NewNode::Symlink(reader.readlink(attr.ino).await?),
            (FileKind::Fifo, _) => NewNode::Fifo,
            (FileKind::Socket, _) => NewNode::Socket,
            (FileKind::CharDevice, _) => NewNode::CharDevice(attr.rdev),
            (FileKind::BlockDevice, _) => NewNode::BlockDevice(attr.rdev),
        };
        let copy = fs.create(&root, into, &entry.name, node, 0o600, true).await?.attr.ino;
        linked.extend((attr.nlink > 1).then_some((attr.ino, copy)));
        if attr.kind == FileKind::Regular && attr.size > 0 {
            fs.set(&root, copy, SetAttr { size: Some(attr.size), ..SetAttr::default() }).await?;
            self.copy_data(fs, &attr, copy).await?;
        }
        self.copy_attributes(fs, &attr, copy).await.map(|()| None)
    }

    async fn copy_data(&self, fs: &Filesystem, from: &Attr, to: InodeId) -> Outcome<()> {
        fs.open(&Cred::ROOT, to, true, true).await?;
        let copied = match self {
            Self::Live => match fs.open(&Cred::ROOT, from.ino, true, false).await {
                Ok(()) => self.copy_ranges(fs, from, to).await.and(fs.release(from.ino).await),
                refused => refused,
            },
            Self::Snapshot(reader) => self.copy_ranges(fs, from, to).await.inspect(|()| reader.release(from.ino)),
        };
        copied.and(fs.fsync(to).await).and(fs.release(to).await)
    }

    /// Holes stay holes.
    async fn copy_ranges(&self, fs: &Filesystem, from: &Attr, to: InodeId) -> Outcome<()> {
        let (mut at, mut may_share) = (0, matches!(self, Self::Live));
        while at < from.size {
            if may_share {
                let shared = fs.copy_range(from.ino, ByteRange::between(at, from.size), (to, at), false).await;
                let bytes = if matches!(shared, Err(ClientError::Posix(Errno::CrossDevice))) { 0 } else { shared? };
                (at, may_share) = (at + bytes, bytes > 0);
                continue;
            }
            at = match either!(self, fs, seek(from.ino, at, false)) {
                Err(ClientError::Posix(Errno::NoDevice)) => break,
                data => data?,
            };
            let len = PIECE_BYTES.min(from.size.saturating_sub(at)) as u32;
            let pieces: Vec<Bytes> = match self {
                Self::Live => fs.read_pieces(from.ino, at, len).await?,
                Self::Snapshot(reader) => reader.read(from.ino, at, len).await?,
            };
            let mut offset = at;
            for piece in pieces {
                let next = offset + piece.len() as u64;
                fs.write(to, std::mem::replace(&mut offset, next), piece).await?;
            }
            at += PIECE_BYTES;
        }
        Ok(())
    }

    async fn copy_attributes(&self, fs: &Filesystem, from: &Attr, to: InodeId) -> Outcome<()> {
        let root = Cred::ROOT;
        // First, because a change of the owner clears the set-id bits and the capabilities.
        fs.set(&root, to, SetAttr { uid: Some(from.uid), gid: Some(from.gid), ..SetAttr::default() }).await?;
        let has_any = from.xattrs || from.acl || from.capability;
        for name in if has_any { either!(self, fs, listxattr(&root, from.ino))? } else { Vec::new() } {
            if !forebay_wire::xattr::is_reserved(&name) {
                let value = either!(self, fs, getxattr(&root, from.ino, &name))?;
                fs.setxattr(&root, to, &name, &value, XattrWhen::Always).await?;
            }
        }
        let mode = (from.kind != FileKind::Symlink).then_some(from.mode & 0o7777);
        let (atime, mtime) = (Some(SetTime::At(from.atime)), Some(SetTime::At(from.mtime)));
        fs.set(&root, to, SetAttr { mode, atime, mtime, ..SetAttr::default() }).await.map(drop)
    }
}
