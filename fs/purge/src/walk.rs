//! Finds the regular files below some directories, and how long each has been unused.

use std::collections::{BTreeMap, BTreeSet};

use forebay_client::{ClientError, Filesystem, Listing};
use forebay_tier::evict::policy::{Observed, RECALLED_XATTR, STAGER_DIRECTORIES, idle_s};
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, ShardId, Timestamp, frozen};
use forebay_wire::meta::{FsckRead, FsckReply};
use forebay_wire::xattr::{HOLD_PREFIX, STAGER_PREFIX};
use futures::future::{self, FutureExt};

use crate::exempt::is_marked;
use crate::{is_within, names_of, unless_gone};

/// Entries per `readdir` request.
const PAGE: u32 = 512;
/// Directories read concurrently.
const CONCURRENCY: usize = 8;

/// What a walk leaves out, with everything below it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Skips {
    /// Nothing.
    Nothing,
    /// The directories of jobs and datasets, and what has a hold.
    Held,
    /// Also what is frozen, and what has a record: workspaces, volumes and undelivered outputs.
    Protected,
}

impl Skips {
    fn has_attribute(self, ino: InodeId, names: &[bytes::Bytes]) -> bool {
        let has = |prefix: &str| names.iter().any(|name| name.starts_with(prefix.as_bytes()));
        match self {
            Self::Nothing => false,
            Self::Held => has(HOLD_PREFIX),
            Self::Protected => has(HOLD_PREFIX) || has(frozen::XATTR) || (ino != InodeId::ROOT && has(STAGER_PREFIX)),
        }
    }

    fn has_name(self, dir: InodeId, name: &[u8]) -> bool {
        self != Self::Nothing && dir == InodeId::ROOT && STAGER_DIRECTORIES.iter().any(|it| it.as_bytes() == name)
    }

    pub(crate) async fn has_file(self, fs: &Filesystem, attr: &Attr) -> Result<bool, ClientError> {
        // An imported file has attributes, and a hold on a cold one keeps nothing hot.
        if self == Self::Nothing || !attr.xattrs || (self == Self::Held && attr.allocated_bytes <= attr.cold_bytes) {
            return Ok(false);
        }
        let names = unless_gone(fs.listxattr(&Cred::ROOT, attr.ino).await)?;
        Ok(names.is_none_or(|names| self.has_attribute(attr.ino, &names)))
    }

    /// The directory that is at `path` now, unless a walk would not enter it.
    pub(crate) async fn reach(
        self,
        fs: &Filesystem,
        path: &[u8],
        exempt: &[String],
    ) -> Result<Option<InodeId>, ClientError> {
        let mut cursor = Cursor::towards(path);
        let is_open = unless_gone(cursor.enter(fs, self, exempt).await)?;
        Ok(is_open.filter(|is_open| *is_open).map(|_| cursor.dir))
    }
}

/// One name of a regular file.
#[derive(Clone, Debug)]
pub struct File {
    /// Its absolute path.
    pub path: Vec<u8>,
    /// Its attributes.
    pub attr: Attr,
    pub dir: InodeId,
    /// Its last use, which [`with_use`] fills in.
    pub last_use: LastUse,
    /// The last recall of a directory above it.
    pub(crate) recalled: Timestamp,
}

impl File {
    /// Its path as text.
    pub fn shown(&self) -> String {
        String::from_utf8_lossy(&self.path).into_owned()
    }

    /// Its bytes that are not in a cold tier only.
    pub fn hot_bytes(&self) -> u64 {
        self.attr.allocated_bytes.saturating_sub(self.attr.cold_bytes)
    }
}

/// When a file was last read, changed or created.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastUse {
    /// Whether a node has it open.
    pub is_open: bool,
    /// Seconds since then; 0 if it is open.
    pub idle_s: u64,
    /// The time, in seconds since 1970.
    pub time_s: i64,
    /// For how long its shard has had this leader. A new one does not know all open files yet.
    pub led_s: u64,
}

/// A directory that could not be read.
#[derive(Debug)]
pub struct Failure {
    pub path: String,
    pub error: ClientError,
}

/// A position in a directory, or on the way to one.
#[derive(Clone)]
struct Cursor {
    dir: InodeId,
    /// Empty for the root.
    path: Vec<u8>,
    /// Whether `dir` is still the root, from which `path` must be resolved.
    is_start: bool,
    /// `None` until the directory has been entered.
    rest: Option<Listing>,
    recalled: Timestamp,
}

impl Cursor {
    fn towards(path: &[u8]) -> Self {
        let path = names_of(path).flat_map(|name| [b"/", name]).flatten().copied().collect();
        Self { dir: InodeId::ROOT, path, is_start: true, rest: None, recalled: Timestamp::default() }
    }

    /// Reads the directory's extended attributes, and for a start those above it. Returns `false` if it is skipped.
    async fn enter(&mut self, fs: &Filesystem, skips: Skips, exempt: &[String]) -> Result<bool, ClientError> {
        let path = if std::mem::take(&mut self.is_start) { self.path.clone() } else { Vec::new() };
        let mut below = names_of(&path);
        loop {
            let names = fs.listxattr(&Cred::ROOT, self.dir).await?;
            if names.iter().any(|name| name == RECALLED_XATTR.as_bytes()) {
                let value = fs.getxattr(&Cred::ROOT, self.dir, RECALLED_XATTR.as_bytes()).await?;
                let secs = String::from_utf8_lossy(&value).parse().unwrap_or(0);
                self.recalled = self.recalled.max(Timestamp { secs, nanos: 0 });
            }
            let name = below.next();
            if skips.has_attribute(self.dir, &names)
                || name.is_some_and(|name| skips.has_name(self.dir, name))
                || (!names.is_empty() && is_marked(fs, self.dir, exempt).await?)
            {
                return Ok(false);
            }
            let Some(name) = name else { return Ok(true) };
            self.dir = fs.lookup(&Cred::ROOT, self.dir, name).await?.ino;
        }
    }
}

/// A walk through some directories.
pub struct Walk {
    skips: Skips,
    exempt: Vec<String>,
    stack: Vec<Cursor>,
    found: Vec<File>,
}

impl Walk {
    /// A walk below `paths`, which leaves out the files and directories at `exempt` too, also after a rename.
    pub fn new(paths: &[String], exempt: &[String], skips: Skips) -> Self {
        let stack = paths.iter().map(|path| Cursor::towards(path.as_bytes())).collect();
        Self { skips, exempt: exempt.to_vec(), stack, found: Vec::new() }
    }

    /// Returns some more files, or `None` at the end. After a failure, the next call tries that directory again, unless
    /// [`Self::skip`] comes first.
    pub async fn next(&mut self, fs: &Filesystem) -> Result<Option<Vec<File>>, Failure> {
        if self.stack.is_empty() && self.found.is_empty() {
            return Ok(None);
        }
        let cursors = self.stack.split_off(self.stack.len().saturating_sub(CONCURRENCY));
        let pages: Vec<_> = cursors.iter().map(|cursor| self.page(fs, cursor.clone()).boxed()).collect();
        let (pages, mut failed, mut failure) = (future::join_all(pages).await, Vec::new(), None);
        for (cursor, page) in cursors.into_iter().zip(pages) {
            match page {
                Ok((files, cursors)) => {
                    self.found.extend(files);
                    self.stack.extend(cursors);
                }
                Err(ClientError::Posix(Errno::NoEntry)) if !cursor.is_start => {}
                Err(error) => {
                    failure = Some(Failure { path: String::from_utf8_lossy(&cursor.path).into_owned(), error });
                    failed.push(cursor);
                }
            }
        }
        self.stack.extend(failed);
        failure.map_or_else(|| Ok(Some(std::mem::take(&mut self.found))), Err)
    }

    /// Gives up the directory of the last failure.
    pub fn skip(&mut self) {
        self.stack.pop();
    }

    /// Reads one page of a directory. Returns its regular files, and where the walk continues.
    async fn page(&self, fs: &Filesystem, mut cursor: Cursor) -> Result<(Vec<File>, Vec<Cursor>), ClientError> {
        let (mut files, mut cursors) = (Vec::new(), Vec::new());
        if cursor.rest.is_none() && !cursor.enter(fs, self.skips, &self.exempt).await? {
            return Ok((files, cursors));
        }
        let Cursor { dir, rest, recalled, .. } = cursor;
        let (entries, rest) = fs.tree().read(rest.unwrap_or(Listing::with_attrs(dir, PAGE))).await?;
        if rest.is_some() {
            cursors.push(Cursor { rest, ..cursor.clone() });
        }
        for entry in entries {
            let path = [&cursor.path[..], b"/", &entry.name].concat();
            if self.exempt.iter().any(|top| is_within(&path, top)) {
                continue;
            }
            let attr = match (entry.kind, entry.attr) {
                (FileKind::Directory, _) if !self.skips.has_name(dir, &entry.name) => {
                    cursors.push(Cursor { dir: entry.ino, path, is_start: false, rest: None, recalled });
                    continue;
                }
                (FileKind::Regular, None) => unless_gone(fs.getattr(entry.ino).await)?,
                (FileKind::Regular, attr) => attr,
                _ => None,
            };
            if let Some(attr) = attr
                && !self.skips.has_file(fs, &attr).await?
                && !(attr.xattrs && is_marked(fs, attr.ino, &self.exempt).await?)
            {
                files.push(File { path, attr, dir, last_use: LastUse::default(), recalled });
            }
        }
        Ok((files, cursors))
    }
}

/// Asks the files' shards how they have been used.
pub async fn with_use(fs: &Filesystem, mut files: Vec<File>) -> Result<Vec<File>, ClientError> {
    let mut by_shard = BTreeMap::<ShardId, Vec<&mut File>>::new();
    for file in &mut files {
        by_shard.entry(file.attr.ino.shard()).or_default().push(file);
    }
    for (shard, files) in by_shard {
        let request = FsckRead::FileUse { inodes: files.iter().map(|file| file.attr.ino).collect() };
        let FsckReply::FileUse { now, since, open, closed } = fs.checker().ask(shard, request).await? else {
            return Err(ClientError::UnexpectedReply { what: "FileUse" });
        };
        let (open, closed) = (BTreeSet::from_iter(open), BTreeMap::from_iter(closed));
        for file in files {
            let used = closed.get(&file.attr.ino).map_or(file.recalled, |closed| file.recalled.max(*closed));
            let is_open = open.contains(&file.attr.ino);
            let idle_s = if is_open { 0 } else { idle_s(&file.attr, Observed { now, since, used }) };
            let led_s = now.secs.saturating_sub(since.secs).max(0) as u64;
            file.last_use = LastUse { is_open, idle_s, time_s: now.secs.saturating_sub_unsigned(idle_s), led_s };
        }
    }
    Ok(files)
}
