//! Finds out whether a checkpoint's directory is at rest. Two equal surveys show that nothing has changed between them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_tier::export::{ABANDONED, abandoned_value};
use forebay_tier::{link, name};
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, ShardId};
use forebay_wire::meta::{FsckRead, FsckReply};
use futures::{StreamExt, TryStreamExt, stream};

use super::ROOT;
use crate::core::Rest;

/// Directory entries per request, and lookups at a time.
const PAGE: u32 = 1024;
const CONCURRENCY: usize = 32;
/// A mount renews its session every 10 s. After this long it has missed a renewal.
const SILENT_MS: u64 = 15_000;

/// The names in a directory, a page at a time. One that has been removed has none.
pub(super) struct Names {
    dir: InodeId,
    after: Option<u64>,
}

impl Names {
    pub fn of(dir: InodeId) -> Self {
        Self { dir, after: Some(0) }
    }

    pub async fn next(&mut self, fs: &Filesystem, user: &Cred) -> Result<Option<Vec<Bytes>>, ClientError> {
        let Some(after) = self.after else { return Ok(None) };
        let Some((entries, is_last)) = unless_gone(fs.readdir(user, self.dir, after, PAGE, false).await)? else {
            return Ok(None);
        };
        self.after = entries.last().filter(|_| !is_last).map(|entry| entry.cookie);
        Ok(Some(entries.into_iter().map(|it| it.name).filter(|it| it != "." && it != "..").collect()))
    }
}

fn unless_gone<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Posix(Errno::NoEntry | Errno::Stale)) => Ok(None),
        result => result.map(Some),
    }
}

/// The state of a tree.
#[derive(PartialEq, Eq, Default, Debug)]
pub(super) struct Survey {
    pub files: u64,
    pub bytes: u64,
    /// Whether a link is absolute or leaves the tree.
    pub has_outer_link: bool,
    /// Why the tree is not at rest.
    pub unrest: Option<String>,
    digest: u64,
}

impl Survey {
    pub async fn of(fs: &Filesystem, user: &Cred, root: InodeId, rest: &Rest) -> Result<Self, ClientError> {
        let (mut survey, mut pending) = (Self::default(), vec![(String::new(), root)]);
        let mut all = Vec::from_iter(unless_gone(fs.getattr(root).await)?.map(|attr| (String::new(), attr)));
        while let Some((above, dir)) = pending.pop() {
            let mut names = Names::of(dir);
            while let Some(page) = names.next(fs, user).await? {
                let look = |name: Bytes| async move {
                    Ok::<_, ClientError>(unless_gone(fs.lookup(user, dir, &name).await)?.map(|attr| (name, attr)))
                };
                let found: Vec<_> = stream::iter(page).map(look).buffered(CONCURRENCY).try_collect().await?;
                let mut files = BTreeMap::<_, BTreeMap<InodeId, String>>::new();
                for (entry, attr) in found.into_iter().flatten() {
                    let path = name::join(&above, &String::from_utf8_lossy(&entry));
                    all.push((path.clone(), attr));
                    match attr.kind {
                        FileKind::Directory => pending.push((path, attr.ino)),
                        FileKind::Regular if rest.is_unannounced => {
                            drop(files.entry(attr.ino.shard()).or_default().insert(attr.ino, path))
                        }
                        FileKind::Symlink => {
                            let target = unless_gone(fs.readlink(&ROOT, attr.ino).await)?.unwrap_or_default();
                            survey.has_outer_link |= link::lexical(&path, &String::from_utf8_lossy(&target)).is_none();
                        }
                        _ => {}
                    }
                }
                for (shard, files) in files {
                    let open = being_written(fs, shard, files.keys().copied().collect()).await?;
                    if let Some(path) = open.first().and_then(|ino| files.get(ino)) {
                        survey.unrest = Some(format!("{path} is open for writing"));
                    }
                }
            }
        }
        for (path, attr) in &all {
            survey.note(path, attr);
            if survey.unrest.is_none() && is_abandoned(fs, attr).await? {
                survey.unrest = Some(format!("the writer of {path} has died with it open ('touch' accepts it)"));
            }
        }
        survey.unrest = survey.unrest.or_else(|| after_marker(&all, rest.marker.as_ref()?));
        Ok(survey)
    }

    fn note(&mut self, path: &str, attr: &Attr) {
        let mut hasher = DefaultHasher::new();
        (path, attr.ino, attr.size, attr.mtime.secs, attr.mtime.nanos, attr.truncations).hash(&mut hasher);
        self.digest = self.digest.wrapping_add(hasher.finish());
        if attr.kind == FileKind::Regular {
            (self.files, self.bytes) = (self.files + 1, self.bytes.saturating_add(attr.size));
        }
    }
}

/// Those of a shard's files that any node has open for writing.
pub(super) async fn being_written(
    fs: &Filesystem,
    shard: ShardId,
    inodes: Vec<InodeId>,
) -> Result<Vec<InodeId>, ClientError> {
    match fs.checker().ask(shard, FsckRead::Writers { inodes }).await? {
        FsckReply::Writers(open) => Ok(open),
        _ => Err(ClientError::UnexpectedReply { what: "Writers" }),
    }
}

pub(super) async fn is_abandoned(fs: &Filesystem, attr: &Attr) -> Result<bool, ClientError> {
    if !attr.xattrs || attr.kind != FileKind::Regular {
        return Ok(false);
    }
    match unless_gone(fs.getxattr(&ROOT, attr.ino, ABANDONED.as_bytes()).await) {
        Err(ClientError::Posix(Errno::NoData)) => Ok(false),
        value => Ok(value?.is_some_and(|at| at == abandoned_value(attr))),
    }
}

/// Returns a node of an attempt that is paused, cut off or dead. A new shard leader cannot know what it has open.
pub(super) async fn silent_node(fs: &Filesystem, view: InodeId, marks: &str) -> Result<Option<String>, ClientError> {
    let mut dir = view;
    for name in [forebay_control::view::CONTROL, "nodes", marks] {
        let Some(found) = unless_gone(fs.lookup(&ROOT, dir, name.as_bytes()).await)? else { return Ok(None) };
        dir = found.ino;
    }
    let (entries, sessions) = (fs.list(&ROOT, dir).await?, fs.status().await?.sessions);
    let heard: BTreeSet<u64> =
        sessions.iter().filter(|(.., age_ms)| *age_ms < SILENT_MS).map(|(id, ..)| id.0).collect();
    let mut is_safe = BTreeMap::<&str, bool>::new();
    for (node, mark) in entries.iter().filter_map(|entry| std::str::from_utf8(&entry.name).ok()?.rsplit_once('.')) {
        if let Some(session) = mark.strip_prefix("session-").and_then(|id| id.parse().ok()) {
            *is_safe.entry(node).or_default() |= heard.contains(&session);
        } else if mark == "detached" {
            is_safe.insert(node, true);
        }
    }
    Ok(is_safe.into_iter().find(|(_, is_safe)| !is_safe).map(|(node, _)| node.to_owned()))
}

/// Says what has happened since the marker was written. Without one at the top, the newest one below counts.
fn after_marker(all: &[(String, Attr)], marker: &str) -> Option<String> {
    let markers = all.iter().filter(|(path, _)| name::split(path).1 == marker);
    let Some((at, last)) = markers.max_by_key(|(path, attr)| (path == marker, attr.mtime)) else {
        return Some(format!("its marker {marker} is missing"));
    };
    let step = name::split(at).0;
    let is_later = |(path, attr): &&(String, Attr)| match attr.kind {
        FileKind::Regular => attr.mtime > last.mtime,
        // Programs then rename the step's directory, link to it and remove older ones.
        FileKind::Symlink if !step.is_empty() => false,
        _ if !step.is_empty() && (path.is_empty() || step.starts_with(&format!("{path}/"))) => false,
        // A marker that is renamed into place changes its directory after its own last write.
        _ => attr.mtime > last.ctime,
    };
    all.iter().rfind(is_later).map(|(path, _)| format!("'./{path}' has changed since the marker was written"))
}
