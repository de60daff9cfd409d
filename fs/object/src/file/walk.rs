//! Lists a directory tree depth first, staying at most one page of entries ahead of the reader.

use std::ffi::CStr;
use std::fmt::Write as _;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;

use forebay_types::Timestamp;
use forebay_wire::tier::{TierError, TierUser};
use futures::future;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use nix::dir::{Dir, OwningIter, Type};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, readlinkat};
use nix::libc::{S_IFDIR, S_IFLNK, S_IFMT, S_IFREG, stat};
use nix::sys::stat::{fstat, fstatat};
use tokio::sync::mpsc;

use super::access::{READ, SEARCH, may};
use super::identity::assume;
use super::modes::copy_mode;
use super::path::{is_link, open_file_in, readable, step};
use super::version::directory_id;
use super::{FileTier, TEMP_PREFIX, object};
use crate::{ObjectMeta, name};

/// Maximum number of entries buffered ahead of the reader.
const AHEAD: usize = 1024;
/// Maximum directory depth. Each level holds two descriptors while it is walked.
const DEPTH_MAX: usize = 128;

/// An entry of a directory tier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Entry {
    /// A regular file.
    Object(ObjectMeta),
    /// A directory. Its contents follow it.
    Directory {
        /// Its key.
        key: String,
        /// The permission bits that a copy may have.
        mode: u16,
        /// Its modification time.
        mtime: Timestamp,
        /// Its owner.
        uid: u32,
    },
    /// A symlink.
    Symlink {
        /// Its key.
        key: String,
        /// Its text.
        target: Vec<u8>,
        /// Its modification time.
        mtime: Timestamp,
        /// Its owner.
        uid: u32,
    },
    /// The key of a pipe, socket or device.
    Special(String),
    /// An entry that cannot be read, or whose name cannot be a key.
    Unusable {
        /// Its key, with U+FFFD for bytes that are not UTF-8.
        key: String,
        /// Whether it is a directory.
        is_directory: bool,
        /// What is wrong with it.
        error: TierError,
    },
}

/// Picks the names that a walk yields before all others of their directory.
pub type First = Option<fn(&str) -> bool>;

type Sender = mpsc::Sender<Result<Entry, TierError>>;

struct Level {
    key: String,
    dir: OwnedFd,
    entries: OwningIter,
    /// Whether this is the pass over the directory that yields only the names of [`First`].
    is_first_pass: bool,
}

impl Level {
    fn open(key: String, dir: OwnedFd, is_first_pass: bool) -> io::Result<Self> {
        // Use a separate descriptor, because reading entries advances its offset.
        let entries = Dir::from_fd(readable(&dir)?)?.into_iter();
        Ok(Self { key, dir, entries, is_first_pass })
    }
}

impl FileTier {
    /// Streams the regular files below `prefix`, and an error for each unusable entry.
    pub(crate) fn list(
        self: Arc<Self>,
        prefix: &str,
    ) -> impl Stream<Item = Result<ObjectMeta, TierError>> + Send + 'static {
        self.entries(prefix, None).filter_map(|entry| {
            future::ready(match entry {
                Ok(Entry::Object(object)) => Some(Ok(object)),
                Ok(Entry::Unusable { error, .. }) | Err(error) => Some(Err(error)),
                Ok(_) => None,
            })
        })
    }

    /// Streams everything below the directory `prefix`, as the handle's user. An error ends the stream.
    pub fn entries(self: Arc<Self>, prefix: &str, first: First) -> BoxStream<'static, Result<Entry, TierError>> {
        let (sender, found) = mpsc::channel(AHEAD);
        let prefix = prefix.to_owned();
        // The task ends with the stream: once the receiver is dropped, sending fails.
        let walk = tokio::task::spawn_blocking(move || self.walk(&prefix, first, &sender));
        let entries = stream::unfold(found, |mut found| async move { Some((found.recv().await?, found)) });
        // A walk that panics or is never run must not look like the end of the directory.
        let end = async move {
            let broken = |error| TierError::Invalid { reason: format!("the listing ended early: {error}") };
            walk.await.unwrap_or_else(|error| Err(broken(error))).err().map(Err)
        };
        entries.chain(stream::once(end).filter_map(future::ready)).boxed()
    }

    pub(crate) async fn keys_beginning(
        self: Arc<Self>,
        directory: &str,
        start: &'static str,
    ) -> Result<Vec<String>, TierError> {
        let owned = directory.to_owned();
        self.block(directory, move |tier| tier.read_keys(&owned, start).map_err(|e| tier.explain(&owned, &e))).await
    }

    pub(crate) async fn place(self: Arc<Self>, directory: &str) -> Result<String, TierError> {
        let owned = directory.to_owned();
        let identify = move |tier: &Self| {
            let id = tier.open_dir(&owned, tier.user.as_ref()).and_then(|dir| directory_id(&dir));
            id.map_err(|e| tier.explain(&owned, &e))
        };
        self.block(directory, identify).await
    }

    fn read_keys(&self, directory: &str, start: &str) -> io::Result<Vec<String>> {
        let (dir, mut keys) = (self.open_dir(directory, self.user.as_ref())?, Vec::new());
        may(&dir, self.user.as_ref(), READ | SEARCH)?;
        for entry in Dir::from_fd(readable(&dir)?)? {
            let entry = entry?;
            if let Some(found) = entry.file_name().to_str().ok().filter(|found| found.starts_with(start)) {
                keys.push(name::join(directory, found));
            }
        }
        Ok(keys)
    }

    /// Sends every entry below `prefix`.
    fn walk(&self, prefix: &str, first: First, found: &Sender) -> Result<(), TierError> {
        let user = self.user.as_ref();
        self.checked(prefix)?;
        let _user = assume(user).map_err(|e| self.explain(prefix, &e))?;
        let begin = || {
            let dir = self.open_dir(prefix, user)?;
            may(&dir, user, READ | SEARCH)?;
            Level::open(prefix.to_owned(), dir, first.is_some())
        };
        let mut levels = vec![begin().map_err(|e| self.explain(prefix, &e))?];
        while let Some(level) = levels.last_mut() {
            let Some(entry) = level.entries.next() else {
                if let Some(Level { key, dir, is_first_pass: true, .. }) = levels.pop() {
                    levels.push(Level::open(key.clone(), dir, false).map_err(|e| self.explain(&key, &e))?);
                }
                continue;
            };
            let entry = entry.map_err(|e| self.explain(&level.key, &e.into()))?;
            let name = entry.file_name().to_string_lossy();
            let is_hidden = name.starts_with(TEMP_PREFIX) || (user.is_some() && name == name::EVICTED);
            let is_first = first.is_some_and(|first| first(&name));
            if name == "." || name == ".." || is_hidden || is_first != level.is_first_pass {
                continue;
            }
            let key = name::join(&level.key, &name);
            let kind = entry.file_type().or_else(|| kind_of(&level.dir, entry.file_name()));
            let send = match self.visit(&levels, entry.file_name(), &key, kind) {
                Ok(None) => continue,
                Ok(Some((send, dir))) => {
                    if let Some(dir) = dir {
                        let opened = Level::open(key.clone(), dir, first.is_some());
                        levels.push(opened.map_err(|e| self.explain(&key, &e))?);
                    }
                    send
                }
                Err(error @ TierError::Unavailable { .. }) => return Err(error),
                Err(error) => Entry::Unusable { key, is_directory: kind == Some(Type::Directory), error },
            };
            if found.blocking_send(Ok(send)).is_err() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Examines the entry `name` of the innermost directory.
    fn visit(&self, levels: &[Level], name: &CStr, key: &str, kind: Option<Type>) -> Result<Visited, TierError> {
        let Some(level) = levels.last() else { return Ok(None) };
        let Ok(name) = name.to_str() else {
            let url = self.url(&name::join(&level.key, &escaped(name.to_bytes())));
            return Err(TierError::BadName { url, reason: "its name is not UTF-8".to_owned() });
        };
        self.checked(key)?;
        if kind == Some(Type::Directory) && levels.len() >= DEPTH_MAX {
            return Err(TierError::BadName { url: self.url(key), reason: "it is too deep".to_owned() });
        }
        match inspect(&level.dir, name, key.to_owned(), kind, self.user.as_ref()) {
            // The entry was removed or changed type since the directory was read.
            Err(e) if e.kind() == io::ErrorKind::NotFound || is_link(&e) => Ok(None),
            other => other.map_err(|e| self.explain(key, &e)),
        }
    }
}

/// An entry, and its descriptor if it is a directory.
type Visited = Option<(Entry, Option<OwnedFd>)>;

/// Finds an entry's type on a filesystem that does not report it in the directory.
fn kind_of(dir: &OwnedFd, name: &CStr) -> Option<Type> {
    Some(match fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW).ok()?.st_mode & S_IFMT {
        S_IFREG => Type::File,
        S_IFDIR => Type::Directory,
        S_IFLNK => Type::Symlink,
        _ => Type::Fifo,
    })
}

fn inspect(dir: &OwnedFd, name: &str, key: String, kind: Option<Type>, user: Option<&TierUser>) -> io::Result<Visited> {
    let mtime = |stat: &stat| Timestamp { secs: stat.st_mtime, nanos: stat.st_mtime_nsec as u32 };
    Ok(Some(match kind {
        // If the type could not be found, opening the entry gives the reason.
        Some(Type::File) | None => {
            let file = open_file_in(dir, name)?;
            may(&file, user, READ)?;
            (Entry::Object(object(key, &file, dir, user)?), None)
        }
        Some(Type::Directory) => {
            let dir = step(dir, name)?;
            may(&dir, user, READ | SEARCH)?;
            let opened = std::fs::File::from(readable(&dir)?);
            let mode = copy_mode(&opened, &opened.metadata()?, user)?;
            let stat = fstat(&dir)?;
            (Entry::Directory { key, mode, mtime: mtime(&stat), uid: stat.st_uid }, Some(dir))
        }
        Some(Type::Symlink) => {
            let stat = fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
            let target = match readlinkat(dir, name) {
                Err(Errno::EINVAL) => return Ok(None),
                target => target?.into_vec(),
            };
            (Entry::Symlink { key, target, mtime: mtime(&stat), uid: stat.st_uid }, None)
        }
        Some(_) => (Entry::Special(key), None),
    }))
}

/// Writes the bytes of a name that are not UTF-8 as `\xNN`.
fn escaped(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}
