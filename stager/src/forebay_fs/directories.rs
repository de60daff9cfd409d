//! Creates the stager's directories without trusting what a user has put in their place.
//!
//! Whatever has the name and is not the stager's own is renamed to `<name>.before-<inode>`, and keeps its owner.

use forebay_client::ClientError;
use forebay_types::{Attr, Errno, FileKind, InodeId, LifetimeClass};
use forebay_wire::meta::{RenameHow, SetAttr};

use super::ROOT;
use super::calls::Calls;

/// Attempts to create a directory whose name a user keeps taking.
const TRIES: u32 = 8;
/// The permission of group and others to write. With an ACL it covers every named user and group.
const OTHERS_WRITE: u16 = 0o022;

fn is_roots(attr: &Attr) -> bool {
    attr.kind == FileKind::Directory && attr.uid == 0
}

impl Calls {
    /// Returns the directory at an absolute path of which every component is root's, and only root can write.
    pub async fn ensure_own(&self, path: &str) -> Result<InodeId, ClientError> {
        let mut dir = self.fs.root();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let attr = self.replace_unless(dir, name, 0o755, is_roots).await?;
            if attr.mode & OTHERS_WRITE != 0 {
                let mode = Some(attr.mode & !OTHERS_WRITE);
                self.fs.set(&ROOT, attr.ino, SetAttr { mode, ..SetAttr::default() }).await?;
            }
            dir = attr.ino;
        }
        Ok(dir)
    }

    /// Like [`Self::ensure_own`], but returns `None` instead of creating anything.
    pub async fn find_own(&self, path: &str) -> Result<Option<InodeId>, ClientError> {
        let mut dir = self.fs.root();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let Some(attr) = self.lookup(dir, name).await?.filter(is_roots) else { return Ok(None) };
            dir = attr.ino;
        }
        Ok(Some(dir))
    }

    /// Creates a subdirectory if it is missing, and gives it this owner, mode and lifetime class.
    pub async fn directory(
        &self,
        parent: InodeId,
        name: &str,
        owner: (u32, u32),
        mode: u16,
        class: Option<LifetimeClass>,
    ) -> Result<Attr, ClientError> {
        // An interrupted call leaves a directory of root's. No user can have moved it here, because none can write it.
        let is_ours = |attr: &Attr| match attr.uid {
            // Root's own job may have changed the mode of its private directories.
            0 => is_roots(attr) && (attr.mode & 0o777 & !mode == 0 || (owner.0 == 0 && mode & 0o077 == 0)),
            uid => attr.kind == FileKind::Directory && uid == owner.0,
        };
        let attr = self.replace_unless(parent, name, mode, is_ours).await?;
        let right = (attr.uid, attr.gid) == owner && attr.mode == mode;
        if right && class.is_none() {
            return Ok(attr);
        }
        let set = SetAttr { uid: Some(owner.0), gid: Some(owner.1), class, ..SetAttr::default() };
        let attr = self.fs.set(&ROOT, attr.ino, set).await?;
        if attr.mode == mode {
            return Ok(attr);
        }
        // Set the mode last, because changing the owner clears the set-id bits.
        self.fs.set(&ROOT, attr.ino, SetAttr { mode: Some(mode), ..SetAttr::default() }).await
    }

    /// Returns the entry if `is_ours` accepts it, and otherwise a new directory of root's with `mode`.
    async fn replace_unless(
        &self,
        parent: InodeId,
        name: &str,
        mode: u16,
        is_ours: impl Fn(&Attr) -> bool,
    ) -> Result<Attr, ClientError> {
        for _ in 0..TRIES {
            let step = match self.lookup(parent, name).await? {
                Some(attr) if is_ours(&attr) => return Ok(attr),
                Some(attr) => {
                    let aside = format!("{name}.before-{}", attr.ino.0);
                    tracing::warn!(uid = attr.uid, "'{name}' is not the stager's directory; renaming it to '{aside}'");
                    let (from, to) = ((parent, name.as_bytes()), (parent, aside.as_bytes()));
                    self.fs.rename(&ROOT, from, to, RenameHow::NoReplace).await.map(|()| None)
                }
                None => self.fs.mkdir(&ROOT, parent, name.as_bytes(), mode).await.map(Some),
            };
            match step {
                Ok(Some(made)) => return Ok(made),
                Ok(None) | Err(ClientError::Posix(Errno::Exists | Errno::NoEntry)) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Errno::Exists.into())
    }
}
