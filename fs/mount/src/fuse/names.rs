//! Names: making, finding, moving and removing them. What is here is only what a single call of the client does not say.

use forebay_client::{ClientError, NewEntry};
use forebay_fuse::abi::Caller;
use forebay_types::{Attr, Errno, FileKind, InodeId, NewMode};
use forebay_wire::meta::NewNode;

use crate::fuse::convert::{OpenMode, rename_how};
use crate::fuse::{Ops, Outcome, second_tries};

/// How often a name is asked for whose file others remove before it is opened. Each time one of them has made it and removed it again.
const TRIES: usize = 32;

fn is_gone<T>(outcome: &Outcome<T>) -> bool {
    matches!(outcome, Err(ClientError::Posix(Errno::NoEntry)))
}

impl Ops {
    /// Finds a name. `.` is asked for by those who hand out numbers of inodes, such as NFS servers: it is the inode
    /// itself, whatever kind it is of.
    pub(super) async fn lookup(&self, caller: Caller, parent: InodeId, name: &[u8]) -> Outcome<Attr> {
        if name == b"." {
            self.fs.getattr(parent).await
        } else if self.second_tries.has(caller.pid) {
            Box::pin(self.find_and_keep(caller, parent, name)).await
        } else {
            self.fs.lookup(&self.cred(caller), parent, name).await
        }
    }

    /// Finds a name, and keeps its file open for the rest of a [second try](second_tries).
    async fn find_and_keep(&self, caller: Caller, parent: InodeId, name: &[u8]) -> Outcome<Attr> {
        for _ in 0..TRIES {
            let (fs, cred) = (self.fs.clone(), self.cred(caller));
            let attr = fs.lookup(&cred, parent, name).await?;
            if attr.kind == FileKind::Directory {
                return Ok(attr);
            }
            let (tell, opened) = tokio::sync::oneshot::channel();
            // By itself: it is closed also where the request is broken off.
            tokio::spawn(async move {
                let open = fs.open(&cred, attr.ino, attr.kind == FileKind::Regular, false).await;
                let _ = tell.send(is_gone(&open));
                if open.is_ok() {
                    // The kernel does not say when a call of a program is over.
                    tokio::time::sleep(second_tries::TIME).await;
                    let _ = fs.release(attr.ino).await;
                }
            });
            if opened.await != Ok(true) {
                self.second_tries.found(caller.pid);
                return Ok(attr);
            }
        }
        Err(Errno::Stale.into())
    }

    /// `open` with `O_CREAT`: makes the file unless it is there, and opens it.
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
                    self.open(caller, attr.ino, OpenMode::of(flags)).await.map(|changed| changed.unwrap_or(attr))
                }
                Err(error) => Err(error),
            };
            // What was there has been removed since, unless it is the directory that is gone.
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

    /// `rename`, with the flags that make sense here.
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

    /// Makes what is neither file (by `open`) nor directory.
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
