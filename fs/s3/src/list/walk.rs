//! Walks a tree in the byte order of its keys.
//!
//! Shards sort by name, but a directory `a` sorts as `a/`, behind `a-1` and `a.b`. So a directory waits on a stack until
//! a name appears that sorts behind it. A walk that starts at `a.b` must also look up `a`, which is in front of its start.

use std::collections::VecDeque;

use bytes::Bytes;
use forebay_client::NamedInode;
use forebay_types::{Attr, Errno, FileKind, InodeId};

use super::{Query, UNLISTED};
use crate::bucket::{ABSENT, Bucket};
use crate::error::{Result, unless};
use crate::key::{KEY_MAX_BYTES, flaw, names};

/// The fewest entries to ask a shard for. Some may not be listed.
const PAGE_MIN: usize = 16;

pub enum Found {
    /// With its attributes and its record, if the shard has sent them.
    File(InodeId, Option<(Attr, Option<Bytes>)>),
    /// Its key ends with a slash. It is also returned if the walk starts below it.
    Directory(InodeId),
}

/// A directory that is being read.
struct Level {
    dir: Attr,
    /// Its key; empty at the top.
    path: String,
    /// Only names that start with this are wanted.
    start: String,
    entries: VecDeque<NamedInode>,
    /// The name to read on from; `None` at the end.
    from: Option<Vec<u8>>,
    /// Directories whose turn has not come, each with its slash. The last sorts first.
    waiting: Vec<(String, InodeId)>,
}

pub struct Walk<'a> {
    bucket: &'a Bucket,
    after: Vec<u8>,
    page_size: u32,
    levels: Vec<Level>,
    /// The directory that the prefix names exactly, which comes first.
    top: Option<(String, InodeId)>,
}

impl<'a> Walk<'a> {
    /// Starts behind the key `after`. Fails if the user may not list the directory of the prefix.
    pub async fn start(bucket: &'a Bucket, query: &Query, after: Vec<u8>) -> Result<Self> {
        let page_size = (query.limit + 1).max(PAGE_MIN) as u32;
        let mut walk = Self { bucket, after, page_size, levels: Vec::new(), top: None };
        let (path, start) = query.prefix.split_at(query.prefix.rfind('/').map_or(0, |slash| slash + 1));
        if names(path).any(|name| flaw(name).is_some()) {
            return Ok(walk);
        }
        let Some(dir) = bucket.directory(path).await? else { return Ok(walk) };
        // An empty result instead would make a program that syncs delete its copies.
        unless(bucket.list(&dir, b"\xff", 1).await, &ABSENT)?;
        match start.is_empty() && !path.is_empty() {
            true => walk.top = Some((path.to_owned(), dir.ino)),
            false => walk.enter(path, start, dir).await?,
        }
        Ok(walk)
    }

    /// Makes the walk go on inside the directory that it has just returned.
    pub async fn descend(&mut self, key: &str, dir: Attr) -> Result<()> {
        self.enter(key, "", dir).await
    }

    async fn enter(&mut self, path: &str, start: &str, dir: Attr) -> Result<()> {
        let first: &[u8] = match self.after.strip_prefix(path.as_bytes()) {
            Some(rest) => rest.split(|byte| *byte == b'/').next().unwrap_or_default(),
            None if *self.after < *path.as_bytes() => b"",
            None => return Ok(()),
        };
        let mut waiting = Vec::new();
        for end in start.len().max(1)..first.len() {
            let name =
                str::from_utf8(&first[..end]).ok().filter(|name| name.starts_with(start) && flaw(name).is_none());
            if let Some(name) = name.filter(|_| first[end] < b'/')
                && let Some(found) = unless(self.bucket.lookup(dir.ino, name).await, &[Errno::Access])?.flatten()
                && found.kind == FileKind::Directory
            {
                waiting.push((format!("{name}/"), found.ino));
            }
        }
        let from = Some(first.max(start.as_bytes()).to_vec());
        self.levels.push(Level {
            dir,
            path: path.into(),
            start: start.into(),
            entries: VecDeque::new(),
            from,
            waiting,
        });
        Ok(())
    }

    pub async fn next(&mut self) -> Result<Option<(String, Found)>> {
        if let Some((key, ino)) = self.top.take() {
            return Ok(Some((key, Found::Directory(ino))));
        }
        while let Some(level) = self.levels.last_mut() {
            let Some((name, found)) = level.next(self.bucket, self.page_size).await? else {
                self.levels.pop();
                continue;
            };
            let key = format!("{}{name}", level.path);
            let holds_start = matches!(found, Found::Directory(_)) && self.after.starts_with(key.as_bytes());
            if key.len() <= KEY_MAX_BYTES && (holds_start || *key.as_bytes() > *self.after) {
                return Ok(Some((key, found)));
            }
        }
        Ok(None)
    }
}

impl Level {
    async fn read(&mut self, bucket: &Bucket, page_size: u32) -> Result<()> {
        let Some(from) = self.from.take() else { return Ok(()) };
        let Some(page) = unless(bucket.list(&self.dir, &from, page_size).await, &UNLISTED)? else { return Ok(()) };
        let is_wanted = |entry: &NamedInode| entry.name.starts_with(self.start.as_bytes());
        let last = page.entries.last().filter(|last| !page.is_last && is_wanted(last));
        self.from = last.map(|last| [&last.name[..], b"\0"].concat());
        self.entries = page.entries.into_iter().take_while(is_wanted).collect();
        Ok(())
    }

    async fn next(&mut self, bucket: &Bucket, page_size: u32) -> Result<Option<(String, Found)>> {
        loop {
            if self.entries.is_empty() {
                self.read(bucket, page_size).await?;
            }
            let upcoming = self.entries.front().map(|entry| &entry.name[..]);
            if let Some((name, ino)) = self.waiting.pop_if(|(name, _)| upcoming.is_none_or(|it| it > name.as_bytes())) {
                return Ok(Some((name, Found::Directory(ino))));
            }
            let Some(entry) = self.entries.pop_front() else { return Ok(None) };
            match (str::from_utf8(&entry.name).ok().filter(|name| flaw(name).is_none()), entry.kind) {
                (Some(name), FileKind::Regular) => {
                    return Ok(Some((name.into(), Found::File(entry.ino, entry.details))));
                }
                (Some(name), FileKind::Directory) => self.waiting.push((format!("{name}/"), entry.ino)),
                _ => {}
            }
        }
    }
}
