//! The calls about free and reserved space.

use forebay_types::{InodeId, Space, Statfs};

use super::Filesystem;
use crate::ClientError;

impl Filesystem {
    /// [`Self::statfs`] for an inode, restricted to the directory quota that it is charged to, if any.
    pub async fn statfs_of(&self, ino: InodeId) -> Result<Statfs, ClientError> {
        let (dir, all) = futures::try_join!(self.space.latest_quota_dir(ino), self.space.latest_space())?;
        match dir {
            Some(dir) => self.quota().within_quota(dir, all).await,
            None => Ok(all),
        }
    }

    /// Keeps `bytes` of the drives promised to the files in jobs' scratch directories, until the next call or the end of the
    /// session.
    pub fn keep_space_for_jobs(&self, bytes: u64) {
        self.files.space_grant.keep_for_jobs(bytes);
    }

    /// Space and inode counts. Space is what the writable placement groups can hold, within the filesystem's capacity.
    pub async fn statfs(&self) -> Result<Statfs, ClientError> {
        self.space.statfs().await
    }

    /// The space and inodes used by files, and the bytes saved by compression.
    pub async fn usage(&self) -> Result<Space, ClientError> {
        self.space.usage().await
    }

    /// From now on, a write fails with `ENOSPC` if it needs space that is reserved for a job's scratch, and
    /// its file is not in such a scratch.
    pub fn respect_reservations(&self) {
        self.space.respect_reservations();
    }

    /// Fails with `ENOSPC` if `len` more bytes would need space that is reserved for a job's scratch.
    pub async fn need_unreserved(&self, len: u64) -> Result<(), ClientError> {
        self.space.need_unreserved(len).await
    }
}
