//! Finds out who may still be writing a job's files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, unless_gone};
use forebay_control::view::{CONTROL, JOBS};
use forebay_tier::export::{ABANDONED, DOUBTED, Doubt, abandoned_value};
use forebay_tier::import::Selection;
use forebay_tier::name;
use forebay_tier::whole::{self, Sample, Shown};
use forebay_types::{Attr, Errno, FileKind, InodeId, SessionId, ShardId};
use forebay_wire::level::Level;
use forebay_wire::meta::{FsckRead, FsckReply};

use super::ROOT;
use super::calls::Calls;
use super::survey::Survey;
use crate::core::OutputFiles;

/// A mount renews its session every 10 s. After this long it has missed a renewal.
const SILENT_MS: u64 = 15_000;
/// A program may close a file and open it again within this time, or die and have its node mark the file.
pub(super) const QUIET: Duration = Duration::from_secs(2);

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

/// The value of a file's attribute, which is empty if it lacks that or is gone.
async fn attribute(fs: &Filesystem, file: &Attr, name: &str) -> Result<Bytes, ClientError> {
    if !file.xattrs || file.kind != FileKind::Regular {
        return Ok(Bytes::new());
    }
    match unless_gone(fs.getxattr(&ROOT, file.ino, name.as_bytes()).await) {
        Err(ClientError::Posix(Errno::NoData)) => Ok(Bytes::new()),
        value => value.map(Option::unwrap_or_default),
    }
}

pub(super) async fn is_abandoned(fs: &Filesystem, file: &Attr) -> Result<bool, ClientError> {
    Ok(attribute(fs, file, ABANDONED).await? == abandoned_value(file))
}

/// Whether a file's writer has ended right after closing it, and what its format shows. `contents` is the file or its clone.
pub(super) async fn evidence(
    fs: &Filesystem,
    path: &str,
    file: &Attr,
    contents: InodeId,
) -> Result<(Option<Doubt>, Shown), ClientError> {
    let doubt = Doubt::of(&attribute(fs, file, DOUBTED).await?, file);
    let named = whole::tail_bytes(path).filter(|_| file.cold_bytes == 0);
    let Some(tail_bytes) = doubt.map(|_| whole::TAIL_BYTES).or(named) else { return Ok((None, Shown::Nothing)) };
    let tail = fs.read(contents, file.size.saturating_sub(tail_bytes.into()), tail_bytes).await?;
    let head = fs.read(contents, 0, whole::head_bytes(&tail)).await?;
    Ok((doubt, Sample { head: &head, tail: &tail, size_bytes: file.size }.judge()))
}

/// The marks of an attempt, each with its node.
async fn marks_of(fs: &Filesystem, view: InodeId, marks: &str) -> Result<Vec<(String, String)>, ClientError> {
    let mut dir = view;
    for name in [CONTROL, "nodes", marks] {
        let Some(found) = unless_gone(fs.lookup(&ROOT, dir, name.as_bytes()).await)? else { return Ok(Vec::new()) };
        dir = found.ino;
    }
    let entries = fs.list(&ROOT, dir).await?;
    let found = entries.iter().filter_map(|entry| std::str::from_utf8(&entry.name).ok()?.rsplit_once('.'));
    Ok(found.map(|(node, mark)| (node.to_owned(), mark.to_owned())).collect())
}

fn session_in(mark: &str) -> Option<u64> {
    mark.strip_prefix("session-")?.parse().ok()
}

/// The sessions of an attempt's nodes.
pub(super) async fn sessions_of(fs: &Filesystem, view: InodeId, marks: &str) -> Result<Vec<SessionId>, ClientError> {
    let marks = marks_of(fs, view, marks).await?;
    Ok(marks.iter().filter_map(|(_, mark)| session_in(mark)).map(SessionId).collect())
}

/// The sessions of the mounts outside a job, which may have written to its workspace.
pub(super) async fn other_sessions(fs: &Filesystem, view: InodeId) -> Result<Vec<SessionId>, ClientError> {
    if fs.cluster().level() < Level::NEWEST {
        return Ok(Vec::new());
    }
    let mut of_job = BTreeSet::new();
    let control = fs.lookup(&ROOT, view, CONTROL.as_bytes()).await?.ino;
    if let Some(nodes) = unless_gone(fs.lookup(&ROOT, control, b"nodes").await)? {
        for attempt in fs.list(&ROOT, nodes.ino).await? {
            let name = String::from_utf8_lossy(&attempt.name).into_owned();
            of_job.extend(sessions_of(fs, view, &name).await?);
        }
    }
    let mounts = fs.cluster().mounts(fs.id()).await?;
    Ok(mounts.into_iter().map(|(session, ..)| session).filter(|session| !of_job.contains(session)).collect())
}

/// The job's own nodes do not count: they have flushed, or its user has accepted what they lack.
pub(super) async fn await_closed_files(calls: &Calls, view: &str, files: &OutputFiles) -> Result<(), ClientError> {
    let (fs, Some(above)) = (&calls.fs, &files.workspaces) else { return Ok(()) };
    let sessions = other_sessions(fs, fs.resolve(&ROOT, &format!("{JOBS}/{view}")).await?.ino).await?;
    if sessions.is_empty() {
        return Ok(());
    }
    let path = format!("{above}/{}", files.path);
    let inodes_of = |survey: Survey| survey.attrs.iter().map(|attr| attr.ino).collect::<Vec<_>>();
    let inodes = match calls.find(&path).await? {
        Some(top) if top.kind == FileKind::Regular => {
            Some(vec![top.ino, fs.resolve(&ROOT, name::split(&path).0).await?.ino])
        }
        Some(top) if top.kind == FileKind::Directory => {
            let survey =
                Survey::of(fs, &ROOT, top.ino, &Selection::parse(&files.include, &files.exclude)?, false).await?;
            (!survey.has_outer_link).then(|| inodes_of(survey))
        }
        _ => None,
    };
    let workspace = calls.find(&format!("{above}/{}", files.path.split('/').next().unwrap_or_default())).await?;
    let inodes = match (inodes, workspace) {
        // An export follows links to anywhere in the workspace, and a missing path may be one that a node has not sent.
        (None, Some(top)) => inodes_of(Survey::of(fs, &ROOT, top.ino, &Selection::default(), false).await?),
        (inodes, _) => inodes.unwrap_or_default(),
    };
    fs.await_unsent(&files.path.replacen('/', ":", 1), &inodes, Some(&sessions)).await.map(drop)
}

/// Returns a node of an attempt that is paused, cut off or dead. A new shard leader cannot know what it has open.
pub(super) async fn silent_node(fs: &Filesystem, view: InodeId, marks: &str) -> Result<Option<String>, ClientError> {
    let (marks, sessions) = (marks_of(fs, view, marks).await?, fs.status().await?.sessions);
    let heard: BTreeSet<u64> =
        sessions.iter().filter(|(.., age_ms)| *age_ms < SILENT_MS).map(|(id, ..)| id.0).collect();
    let mut is_safe = BTreeMap::<&str, bool>::new();
    for (node, mark) in &marks {
        if let Some(session) = session_in(mark) {
            *is_safe.entry(node).or_default() |= heard.contains(&session);
        } else if mark == "detached" {
            is_safe.insert(node, true);
        }
    }
    Ok(is_safe.into_iter().find(|(_, is_safe)| !is_safe).map(|(node, _)| node.to_owned()))
}

/// Whether a file ends before a write that has found no space.
pub(super) async fn is_cut(fs: &Filesystem, file: &Attr) -> Result<bool, ClientError> {
    let value = attribute(fs, file, forebay_wire::xattr::CUT).await?;
    let value = String::from_utf8_lossy(&value);
    Ok(value.split_once(' ').is_some_and(|(end, truncations)| {
        end.parse().is_ok_and(|end: u64| file.size < end) && truncations.parse() == Ok(file.truncations)
    }))
}
