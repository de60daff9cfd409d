//! The steps on files and directories of which requests are made.

pub mod directories;
mod empty_tree;
pub mod lock;
pub mod new;
mod permissions;
pub mod source;

use forebay_types::InodeId;

use crate::mounts::Mount;

/// How often a step is tried while others replace or remove the names that it uses.
pub const ATTEMPTS: usize = 16;
/// The size of a read or a write.
pub const PIECE_BYTES: u64 = 1 << 20;

/// An open file. Dropping it closes it, which deletes a file without a name.
pub struct Open(Option<(Mount, InodeId)>);

/// Whatever a client was told is durable has been synced, so an error does not matter.
async fn release((fs, ino): (Mount, InodeId)) {
    let _ = fs.release(ino).await;
}

impl Open {
    /// Takes over an open of the client library.
    pub fn new(fs: &Mount, ino: InodeId) -> Self {
        Self(Some((fs.clone(), ino)))
    }

    pub async fn close(mut self) {
        if let Some(file) = self.0.take() {
            release(file).await;
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            tokio::spawn(release(file));
        }
    }
}
