//! Clears a file's set-id bits and capabilities when its content changes.
//!
//! The shard does that with each commit, but a write may stay buffered, and the kernel keeps its cached mode after a
//! change of data. So a change to a privileged file is committed at once, and the kernel's attributes are invalidated.
//! Other files cost no RPC.

use forebay_fuse::abi::Caller;
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::meta::SetAttr;

use crate::fuse::attributes::PRIVILEGE_BITS;
use crate::fuse::{Ops, Outcome};

const SET_GROUP_ID: u16 = 0o2000;

impl Ops {
    /// Runs a change of a file's content through a handle. `unprivileged` is the caller, unless it may keep set-id bits.
    pub(super) async fn change_content<T>(
        &self,
        (ino, handle): (InodeId, forebay_fuse::abi::Handle),
        unprivileged: Option<Caller>,
        change: impl Future<Output = Outcome<T>>,
    ) -> Outcome<T> {
        let is_privileged = || {
            let attr = self.fs.cached_attr(ino);
            attr.is_some_and(|attr| attr.capability || unprivileged.is_some() && attr.mode & PRIVILEGE_BITS != 0)
        };
        // Check twice: the change may be what obtains the lease, or may itself be committed.
        let was_privileged = is_privileged();
        let changed = self.fs.through_handle(ino, handle.0, change).await?;
        if was_privileged || is_privileged() {
            Box::pin(self.drop_privileges(ino, unprivileged)).await?;
        }
        Ok(changed)
    }

    /// Call after a truncation, which returned `attr`. Returns the attributes for the reply.
    pub(super) async fn after_truncation(&self, attr: Attr, unprivileged: Option<Caller>) -> Outcome<Attr> {
        let Some(caller) = unprivileged.filter(|_| attr.mode & SET_GROUP_ID != 0) else { return Ok(attr) };
        Box::pin(self.drop_foreign_group(attr.ino, caller)).await
    }

    async fn drop_privileges(&self, ino: InodeId, unprivileged: Option<Caller>) -> Outcome<()> {
        self.fs.flush(ino).await?;
        if let Some(caller) = unprivileged {
            self.drop_foreign_group(ino, caller).await?;
        }
        self.kernel.invalidate_attributes(ino).await;
        Ok(())
    }

    /// The shard keeps the set-group-id bit of a file that its group cannot execute. Linux keeps it only for members of
    /// that group.
    async fn drop_foreign_group(&self, ino: InodeId, caller: Caller) -> Outcome<Attr> {
        let attr = self.fs.getattr(ino).await?;
        if attr.mode & SET_GROUP_ID != 0 && !self.cred(caller).in_group(attr.gid) {
            let set = SetAttr { mode: Some(attr.mode & !PRIVILEGE_BITS), ..SetAttr::default() };
            return self.fs.set(&Cred::ROOT, ino, set).await;
        }
        Ok(attr)
    }
}
