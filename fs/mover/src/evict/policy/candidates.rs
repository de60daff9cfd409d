//! Finds the hot files that a policy may evict, and how long each has been unused.
//!
//! The walk skips the stager's directories and those with a hold. A file with several names is a candidate only if the
//! walk finds them all, since another might be in such a directory.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use forebay_client::{ClientError, Filesystem};
use forebay_tier::evict::policy::{Observed, Policy, RECALLED_XATTR, STAGER_DIRECTORIES, idle_s};
use forebay_tier::hold;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, ShardId, Timestamp};
use forebay_wire::meta::{FsckRead, FsckReply};
use forebay_wire::tier::TierError;
use futures::future::{self, FutureExt};

use crate::error::{self, is_gone};
use crate::task::Work;
use crate::walk::holder;

/// Entries per `readdir` request.
const PAGE: u32 = 512;
/// Directories read concurrently.
const CONCURRENCY: usize = 8;

/// A hot file that is not open.
#[derive(Clone)]
pub(super) struct Candidate {
    pub path: String,
    pub attr: Attr,
    pub dir: InodeId,
    pub idle_s: u64,
    /// The last recall of a directory above it.
    recalled: Timestamp,
}

impl Candidate {
    pub fn hot_bytes(&self) -> u64 {
        self.attr.allocated_bytes.saturating_sub(self.attr.cold_bytes)
    }
}

/// A position in a directory.
struct Cursor {
    dir: InodeId,
    /// Empty for the root.
    path: String,
    after: u64,
    recalled: Timestamp,
}

/// A walk through a policy's directories.
pub(super) struct Candidates<'a> {
    work: &'a Work,
    min_size_bytes: u64,
    stack: Vec<Cursor>,
    /// The names found so far of files that have more.
    links: HashMap<InodeId, u32>,
}

impl<'a> Candidates<'a> {
    /// Starts a walk. A path of the policy that cannot be resolved fails the task, but the others are walked.
    pub async fn start(work: &'a Work, policy: &Policy) -> Self {
        let whole = ["/".to_owned()];
        let mut stack = Vec::new();
        for path in if policy.paths.is_empty() { &whole[..] } else { &policy.paths[..] } {
            match resolve(work, path).await {
                Ok(cursor) => stack.extend(cursor),
                Err(error) => work.failed(error),
            }
        }
        Self { work, min_size_bytes: policy.min_size_bytes, stack, links: HashMap::new() }
    }

    /// Returns some more candidates, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Candidate>>, TierError> {
        if self.stack.is_empty() {
            return Ok(None);
        }
        let mut pages = Vec::new();
        for cursor in self.stack.split_off(self.stack.len().saturating_sub(CONCURRENCY)) {
            pages.push(page(self.work, cursor).boxed());
        }
        let mut found = Vec::new();
        for page in future::join_all(pages).await {
            match page {
                Ok((files, cursors)) => {
                    found.extend(files.into_iter().filter(|file| self.admits(file)));
                    self.stack.extend(cursors);
                }
                Err(error) if is_gone(&error) => {}
                Err(error) => self.work.failed(error),
            }
        }
        with_idle_times(self.work, found).await.map(Some)
    }

    fn admits(&mut self, file: &Candidate) -> bool {
        if file.hot_bytes() == 0 || file.attr.size < self.min_size_bytes {
            return false;
        }
        if file.attr.nlink > 1 {
            let found = self.links.entry(file.attr.ino).or_default();
            *found += 1;
            if *found < file.attr.nlink {
                return false;
            }
            self.links.remove(&file.attr.ino);
        }
        true
    }
}

/// Returns the inodes of the stager's directories that exist.
pub(super) async fn stager_directories(work: &Work) -> Result<Vec<InodeId>, TierError> {
    let mut found = Vec::new();
    for name in STAGER_DIRECTORIES {
        match lookup(work, name, InodeId::ROOT, name).await {
            Ok(ino) => found.push(ino),
            Err(error) if is_gone(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

async fn lookup(work: &Work, path: &str, dir: InodeId, name: &str) -> Result<InodeId, TierError> {
    let find = |fs: Filesystem| async move { fs.lookup(&Cred::ROOT, dir, name.as_bytes()).await };
    Ok(work.retry_on_fs(path, find).await?.ino)
}

/// Returns the start of a directory, or `None` if a directory above it has a hold.
async fn resolve(work: &Work, path: &str) -> Result<Option<Cursor>, TierError> {
    let mut cursor = Cursor { dir: InodeId::ROOT, path: String::new(), after: 0, recalled: Timestamp::default() };
    let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
    for name in names {
        if !enter(work, &mut cursor).await? {
            return Ok(None);
        }
        cursor.dir = lookup(work, path, cursor.dir, name).await?;
        cursor.path = format!("{}/{name}", cursor.path);
    }
    Ok(Some(cursor))
}

/// Reads a directory's extended attributes. Returns `false` if it has a hold.
async fn enter(work: &Work, cursor: &mut Cursor) -> Result<bool, TierError> {
    let dir = cursor.dir;
    let names = work.retry_on_fs(&cursor.path, |fs| async move { fs.listxattr(&Cred::ROOT, dir).await }).await?;
    if names.iter().any(|name| name == RECALLED_XATTR.as_bytes()) {
        let get = |fs: Filesystem| async move { fs.getxattr(&Cred::ROOT, dir, RECALLED_XATTR.as_bytes()).await };
        let value = work.retry_on_fs(&cursor.path, get).await?;
        let secs = String::from_utf8_lossy(&value).parse().unwrap_or(0);
        cursor.recalled = cursor.recalled.max(Timestamp { secs, nanos: 0 });
    }
    Ok(hold::holder(names.iter().map(|name| &name[..])).is_none())
}

/// Reads one page of a directory. Returns its regular files, and where the walk continues.
async fn page(work: &Work, mut cursor: Cursor) -> Result<(Vec<Candidate>, Vec<Cursor>), TierError> {
    let (mut files, mut cursors) = (Vec::new(), Vec::new());
    if cursor.after == 0 && !enter(work, &mut cursor).await? {
        return Ok((files, cursors));
    }
    let Cursor { dir, path: above, after, recalled } = cursor;
    let read = |fs: Filesystem| async move { fs.readdir(&Cred::ROOT, dir, after, PAGE, true).await };
    let (entries, end) = work.retry_on_fs(&above, read).await?;
    if let Some(last) = entries.last().filter(|_| !end) {
        cursors.push(Cursor { dir, path: above.clone(), after: last.cookie, recalled });
    }
    for entry in entries {
        let (name, ino) = (String::from_utf8_lossy(&entry.name), entry.ino);
        let path = format!("{above}/{name}");
        let is_skipped = matches!(&*name, "." | "..") || (dir == InodeId::ROOT && STAGER_DIRECTORIES.contains(&&*name));
        let attr = match (entry.kind, entry.attr) {
            (FileKind::Directory, _) if !is_skipped => {
                cursors.push(Cursor { dir: ino, path, after: 0, recalled });
                continue;
            }
            (FileKind::Regular, Some(attr)) => attr,
            (FileKind::Regular, None) => match work.retry_on_fs(&path, |fs| async move { fs.getattr(ino).await }).await
            {
                Err(TierError::Filesystem { errno: Errno::NoEntry, .. }) => continue,
                attr => attr?,
            },
            _ => continue,
        };
        // A held file that is the coldest would be selected by every pass, which would then free nothing.
        if attr.xattrs && attr.allocated_bytes > attr.cold_bytes {
            match holder(work, &path, ino).await {
                Ok(None) => {}
                Err(error) if !is_gone(&error) => return Err(error),
                _ => continue,
            }
        }
        files.push(Candidate { path, attr, dir, idle_s: 0, recalled });
    }
    Ok((files, cursors))
}

/// Asks the files' shards how they have been used. Returns those that are not open, with their idle times.
pub(super) async fn with_idle_times(work: &Work, files: Vec<Candidate>) -> Result<Vec<Candidate>, TierError> {
    let mut by_shard = BTreeMap::<ShardId, Vec<Candidate>>::new();
    for file in files {
        by_shard.entry(file.attr.ino.shard()).or_default().push(file);
    }
    let mut idle = Vec::new();
    for (shard, files) in by_shard {
        let request = FsckRead::FileUse { inodes: files.iter().map(|file| file.attr.ino).collect() };
        let ask = |fs: Filesystem| {
            let request = request.clone();
            async move { fs.checker().ask(shard, request).await }
        };
        let FsckReply::FileUse { now, since, open, closed } = work.retry_on_fs("", ask).await? else {
            return Err(error::filesystem("", ClientError::UnexpectedReply { what: "FileUse" }));
        };
        let (open, closed) = (BTreeSet::from_iter(open), BTreeMap::from_iter(closed));
        for mut file in files.into_iter().filter(|file| !open.contains(&file.attr.ino)) {
            let used = closed.get(&file.attr.ino).map_or(file.recalled, |closed| file.recalled.max(*closed));
            file.idle_s = idle_s(&file.attr, Observed { now, since, used });
            idle.push(file);
        }
    }
    Ok(idle)
}
