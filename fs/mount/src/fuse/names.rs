//! Namespace operations that need more than a single client call: lookup, create and rename.

use forebay_client::{ClientError, NewEntry};
use forebay_fuse::abi::Caller;
use forebay_types::{Attr, Errno, FileKind, InodeId, NewMode};
use forebay_wire::meta::NewNode;

use crate::fuse::convert::{OpenMode, rename_how};
use crate::fuse::{Ops, Outcome, estale_retry};

/// Maximum attempts when a file keeps being removed between its lookup and its open. Each retry means that another
/// process created and removed it again.
const TRIES: usize = 32;

fn is_gone<T>(outcome: &Outcome<T>) -> bool {
    matches!(outcome, Err(ClientError::Posix(Errno::NoEntry)))
}

impl Ops {
    /// Looks up a name. Users of file handles, such as NFS servers, look up `.`, which is the inode itself whatever its
    /// type.
    pub(super) async fn lookup(&self, caller: Caller, parent: InodeId, name: &[u8]) -> Outcome<Attr> {
        if name == b"." {
            self.fs.getattr(parent).await
        } else if self.estale_retry.has(caller.pid) {
            Box::pin(self.find_and_keep(caller, parent, name)).await
        } else {
            self.fs.lookup(&self.cred(caller), parent, name).await
        }
    }

    /// Looks up a name and keeps its file open for the rest of an [`ESTALE` retry](estale_retry).
    async fn find_and_keep(&self, caller: Caller, parent: InodeId, name: &[u8]) -> Outcome<Attr> {
        for _ in 0..TRIES {
            let (fs, cred) = (self.fs.clone(), self.cred(caller));
            let attr = fs.lookup(&cred, parent, name).await?;
            if attr.kind == FileKind::Directory {
                return Ok(attr);
            }
            let (tell, opened) = tokio::sync::oneshot::channel();
            // A separate task closes the file even if the request is cancelled.
            tokio::spawn(async move {
                let open = fs.open(&cred, attr.ino, attr.kind == FileKind::Regular, false).await;
                let _ = tell.send(is_gone(&open));
                if open.is_ok() {
                    // The kernel does not report when the application's system call ends.
                    tokio::time::sleep(estale_retry::TIME).await;
                    let _ = fs.release(attr.ino).await;
                }
            });
            if opened.await != Ok(true) {
                self.estale_retry.found(caller.pid);
                return Ok(attr);
            }
        }
        Err(Errno::Stale.into())
    }

    /// `open` with `O_CREAT`: creates the file if it does not exist, and opens it.
    pub(super) async fn create(
        &self,
        caller: Caller,
        parent: InodeId,
        name: &[u8],
        mode: NewMode,
        flags: i32,
    ) -> Outcome<Attr> {
        let exclusive = flags & nix::libc::O_EXCL != 0;
        for _ in 0..TRIES {
            let opened = match self.fs.create_open(&self.cred(caller), parent, name, mode, exclusive).await {
                Ok(entry) if entry.created => return Ok(entry.attr),
                Ok(NewEntry { attr, .. }) => {
                    if OpenMode::of(flags).write {
                        self.check_change(attr.ino).await?;
                    }
                    self.open(caller, attr.ino, OpenMode::of(flags)).await.map(|changed| changed.unwrap_or(attr))
                }
                Err(error) => Err(error),
            };
            // Retry if the existing file was removed meanwhile, but not if the directory itself is gone.
            if exclusive || !is_gone(&opened) || is_gone(&Box::pin(self.fs.getattr(parent)).await) {
                return opened;
            }
        }
        Err(Errno::NoEntry.into())
    }

    /// `open` with `O_TMPFILE`.
    pub(super) async fn tmpfile(&self, caller: Caller, dir: InodeId, mode: NewMode, flags: i32) -> Outcome<Attr> {
        let linkable = flags & nix::libc::O_EXCL == 0;
        self.fs.tmpfile(&self.cred(caller), dir, mode, linkable).await
    }

    /// `rename`. Unsupported flags fail with `EINVAL`.
    pub(super) async fn rename(
        &self,
        caller: Caller,
        from: (InodeId, &[u8]),
        to: (InodeId, &[u8]),
        flags: u32,
    ) -> Outcome<()> {
        let how = rename_how(flags).ok_or(Errno::Invalid)?;
        self.fs.rename(&self.cred(caller), from, to, how).await
    }

    /// Creates an inode for `mknod` or `symlink`.
    pub(super) async fn make(
        &self,
        caller: Caller,
        parent: InodeId,
        name: &[u8],
        node: NewNode,
        mode: NewMode,
    ) -> Outcome<Attr> {
        let entry = self.fs.create(&self.cred(caller), parent, name, node, mode, true).await?;
        Ok(entry.attr)
    }
}
