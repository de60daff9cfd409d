//! `forebay snapshot extract`: restores an upload to a plain directory.
//!
//! The target is closed to other users until the end, every name is created exclusively, and only directories that
//! this process has made are entered. So nothing is written outside the target.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt, fchown, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context;
use forebay_admin::operations::{Frontend, invalid};
use forebay_client::ClientError;
use forebay_mover::uploads::{PackReader, Repository};
use forebay_tier::upload::{Kind, Node, Time, Tree};
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use serde_json::json;

use crate::output::{Output, bytes};
use crate::terminal::Terminal;

pub async fn run(repository: &Repository, dir: &Path, output: &Output) -> anyhow::Result<()> {
    let manifest = repository.manifest().await.map_err(ClientError::Tier)?;
    let (tree, _) = repository.tree(&manifest).await.map_err(ClientError::Tier)?;
    let is_root = nix::unistd::geteuid().is_root();
    let was_private = dir.metadata().is_ok_and(|found| found.permissions().mode() & 0o077 == 0);
    let root = claim(dir).with_context(|| format!("cannot extract into {}", dir.display()))?;
    if !is_root {
        forebay_program::message!(
            "forebay: warning: only root can restore owners, set-id bits, devices, and trusted and security attributes"
        );
    }
    let target = Target { root, tree: &tree, is_root };
    let shown = |id: u64| format!("{}{}", dir.display(), tree.path(id));
    for node in tree.levels().iter().flatten() {
        let made = target.place(node.id).and_then(|place| DirBuilder::new().mode(0o700).create(&place.path));
        made.with_context(|| format!("cannot create {}", shown(node.id)))?;
    }

    let (mut failures, mut first) = (0_u64, None);
    let mut failed = |id: u64, error: anyhow::Error| {
        forebay_program::message!("forebay: {}: {:#}", shown(id), error);
        failures += 1;
        first.get_or_insert(error);
    };
    let (mut inodes, mut packs) = (repository.inodes(&manifest.layers), repository.packs());
    let (bar, mut files, mut written) = (Terminal { json: output.is_json() }.progress_bar(), 0_u64, 0_u64);
    bar.set_length(manifest.bytes);
    while let Some(node) = inodes.next_file(&tree).await.map_err(ClientError::Tier)? {
        if !is_root && matches!(node.inode.kind, Kind::CharDevice | Kind::BlockDevice) {
            continue;
        }
        let len: u64 = node.data.iter().map(|(_, data)| data.len).sum();
        match target.create(&node, &mut packs).await {
            Ok(()) => (files, written) = (files + 1, written + len),
            // The store is down, so each further file would time out too.
            Err(error) if matches!(error.downcast_ref(), Some(ClientError::Tier(cause)) if cause.is_transient()) => {
                return Err(error.context(format!("cannot restore {}", shown(node.id))));
            }
            Err(error) => failed(node.id, error),
        }
        bar.inc(len);
    }
    bar.finish_and_clear();

    let mut top = tree.root().clone();
    if was_private {
        top.inode.mode &= !0o077;
        top.xattrs.retain(|xattr| xattr.name.0 != b"system.posix_acl_access");
    }
    // Deepest first, because a directory's mode may shut this process out.
    for node in tree.levels().iter().rev().flatten().chain([&top]) {
        if let Err(error) = target.place(node.id).and_then(|place| target.set_attributes(&place.path, node)) {
            failed(node.id, error.into());
        }
    }
    rustix::fs::syncfs(&target.root).with_context(|| format!("cannot flush {}", dir.display()))?;
    if let Some(error) = first {
        return Err(error.context(format!("{failures} files were not restored completely; the first error")));
    }
    let value = json!({ "directory": dir.to_string_lossy(), "files": files, "bytes": written });
    output.print_line(&value, || format!("extracted: {files} files, {}", bytes(written)));
    Ok(())
}

/// Returns a path of the open directory, whatever its depth and wherever it is moved.
fn path_of(directory: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()))
}

/// Opens the empty target, creating it if necessary, and closes it to other users.
fn claim(dir: &Path) -> anyhow::Result<File> {
    DirBuilder::new().recursive(true).create(dir)?;
    let root = File::open(dir)?;
    let need_empty = || -> anyhow::Result<()> {
        match fs::read_dir(path_of(&root))?.next() {
            None => Ok(()),
            Some(_) => Err(invalid("it is not empty: give a new directory".to_owned())),
        }
    };
    need_empty()?;
    fchown(&root, Some(nix::unistd::geteuid().as_raw()), None)?;
    root.set_permissions(Permissions::from_mode(0o700))?;
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        match rustix::fs::fremovexattr(&root, name) {
            Ok(()) | Err(rustix::io::Errno::NODATA | rustix::io::Errno::OPNOTSUPP) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    need_empty()?;
    Ok(root)
}

/// A name in an open directory.
struct Place {
    path: PathBuf,
    /// `path` is valid while this is open.
    _directory: File,
}

/// The directory that is being filled.
struct Target<'a> {
    root: File,
    tree: &'a Tree,
    is_root: bool,
}

impl Target<'_> {
    /// Returns the place of an inode's first name.
    fn place(&self, id: u64) -> io::Result<Place> {
        match self.tree.names(id).first() {
            Some((parent, name)) => self.place_in(*parent, name),
            None => self.place_in(id, b"."),
        }
    }

    fn place_in(&self, parent: u64, name: &[u8]) -> io::Result<Place> {
        let mut directory = self.root.try_clone()?;
        for component in self.tree.components(parent) {
            let path = path_of(&directory).join(OsStr::from_bytes(component));
            let flags = nix::libc::O_DIRECTORY | nix::libc::O_NOFOLLOW;
            directory = File::options().read(true).custom_flags(flags).open(path)?;
        }
        Ok(Place { path: path_of(&directory).join(OsStr::from_bytes(name)), _directory: directory })
    }

    /// Creates an inode that is not a directory, with all its names. A file whose data fails is removed.
    async fn create(&self, node: &Node, packs: &mut PackReader) -> anyhow::Result<()> {
        let (place, inode) = (self.place(node.id)?, &node.inode);
        let path = place.path.as_path();
        let special = |kind: FileType| rustix::fs::mknodat(CWD, path, kind, Mode::RUSR | Mode::WUSR, inode.rdev.into());
        match inode.kind {
            Kind::File | Kind::Directory => {
                let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
                if let Err(error) = write_data(&file, node, packs).await {
                    fs::remove_file(path)?;
                    return Err(error);
                }
            }
            Kind::Symlink => symlink(OsStr::from_bytes(&inode.target.0), path)?,
            Kind::Fifo => special(FileType::Fifo)?,
            Kind::Socket => special(FileType::Socket)?,
            Kind::CharDevice => special(FileType::CharacterDevice)?,
            Kind::BlockDevice => special(FileType::BlockDevice)?,
        }
        for (parent, name) in &self.tree.names(node.id)[1..] {
            let link = self.place_in(*parent, name)?;
            fs::hard_link(path, &link.path)?;
        }
        Ok(self.set_attributes(path, node)?)
    }

    /// Sets the owner first, because that clears set-id bits and capabilities. If an ACL cannot be set, the mode stays
    /// private, since its group bits are the ACL's mask.
    fn set_attributes(&self, path: &Path, node: &Node) -> io::Result<()> {
        let inode = &node.inode;
        if self.is_root {
            lchown(path, Some(inode.uid), Some(inode.gid))?;
        }
        let time = |time: Time| Timespec { tv_sec: time.0, tv_nsec: time.1.into() };
        let times = Timestamps { last_access: time(node.atime), last_modification: time(inode.mtime) };
        rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        for xattr in &node.xattrs {
            let name = xattr.name.0.as_slice();
            if self.is_root || name.starts_with(b"user.") || name.starts_with(b"system.") {
                rustix::fs::lsetxattr(path, name, &xattr.value.0, XattrFlags::empty()).map_err(|errno| {
                    io::Error::other(format!("cannot set the attribute {}: {errno}", name.escape_ascii()))
                })?;
            }
        }
        if inode.kind == Kind::Symlink {
            return Ok(());
        }
        let mode = if self.is_root { inode.mode } else { inode.mode & 0o1777 };
        fs::set_permissions(path, Permissions::from_mode(mode.into()))
    }
}

async fn write_data(file: &File, node: &Node, packs: &mut PackReader) -> anyhow::Result<()> {
    for (at, data) in &node.data {
        file.write_all_at(packs.read(data).await.map_err(ClientError::Tier)?, *at)?;
    }
    Ok(file.set_len(node.inode.size)?)
}

#[cfg(test)]
#[path = "extract_tests.rs"]
mod tests;
