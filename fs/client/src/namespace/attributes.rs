//! Attributes and extended attributes.

use bytes::Bytes;
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp, SetAttr, XattrWhen};

use crate::ClientError;
use crate::filesystem::Filesystem;
use crate::namespace::{expect_attr, expect_done};

impl Filesystem {
    /// Changes attributes; a change of size goes through [`Self::truncate`].
    pub(crate) async fn setattr(&self, cred: &Cred, ino: InodeId, set: SetAttr) -> Result<Attr, ClientError> {
        // A later commit of earlier writes must not overwrite explicitly set attributes.
        self.until_merged(ino).await;
        let file = self.files.find(ino);
        let stays = match &file {
            Some(file) => {
                self.write_back.wait_ahead_of_rename(file).await;
                self.write_back.bytes_may_stay(file, &set).await
            }
            None => None,
        };
        if stays.is_none() {
            self.write_back.settle(ino).await?;
        }
        let sets_mtime = set.mtime.is_some();
        if set.atime.is_some()
            && let Some(file) = self.files.find(ino)
        {
            file.lock().read_at = None;
        }
        let op = MutateOp::SetAttr { ino, set };
        let attr = self.shards.mutate(ino.shard(), cred, op).await.and_then(expect_attr);
        self.names.parts_changed(ino);
        let attr = attr?;
        if let Some(file) = &file
            && stays.is_some()
            && sets_mtime
        {
            let mut state = file.lock();
            state.touch.at = None;
            state.journaled.note_time_set(ino);
        }
        drop(stays);
        if let Some(file) = self.files.find(ino) {
            let mut state = file.lock();
            state.known.clear();
            (state.owners, state.class) = (None, None);
        }
        self.names.whole(self.names.local.with_local_changes(attr)).await
    }

    /// Changes attributes.
    pub async fn set(&self, cred: &Cred, ino: InodeId, set: SetAttr) -> Result<Attr, ClientError> {
        if set.size.is_some() {
            Box::pin(self.truncate(cred, ino, set)).await
        } else {
            self.setattr(cred, ino, set).await
        }
    }

    /// Names of extended attributes.
    pub async fn listxattr(&self, cred: &Cred, ino: InodeId) -> Result<Vec<Bytes>, ClientError> {
        if self.shards.leases.attr(ino).is_some_and(|attr| !attr.acl && !attr.xattrs) {
            return Ok(Vec::new());
        }
        match self.shards.read(ino.shard(), cred, ReadOp::ListXattr { ino }).await? {
            MetaReply::Names(names) => Ok(names),
            _ => Err(ClientError::UnexpectedReply { what: "ListXattr" }),
        }
    }

    /// Sets an extended attribute.
    pub async fn setxattr(
        &self,
        cred: &Cred,
        ino: InodeId,
        name: &[u8],
        value: &[u8],
        when: XattrWhen,
    ) -> Result<(), ClientError> {
        self.may_change_xattr(name)?;
        if name == b"security.capability" {
            // A later commit of earlier writes would remove it again.
            self.write_back.settle(ino).await?;
        }
        let (name, value) = (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value));
        let op = MutateOp::SetXattr { ino, name, value, when };
        let set = self.shards.mutate(ino.shard(), cred, op).await.and_then(expect_done);
        self.names.parts_changed(ino);
        set
    }

    /// Removes an extended attribute.
    pub async fn removexattr(&self, cred: &Cred, ino: InodeId, name: &[u8]) -> Result<(), ClientError> {
        self.may_change_xattr(name)?;
        let op = MutateOp::RemoveXattr { ino, name: Bytes::copy_from_slice(name) };
        let removed = self.shards.mutate(ino.shard(), cred, op).await.and_then(expect_done);
        self.names.parts_changed(ino);
        removed
    }
}
