//! Deletes an orphan that is no longer open.

use forebay_types::{FileKind, FsId, InodeId};
use forebay_wire::meta::MetaReply;

use crate::error::Fault;
use crate::namespace::dir;
use crate::tx::Tx;

pub(crate) fn apply(tx: &mut Tx<'_>, fs: FsId, ino: InodeId) -> Result<MetaReply, Fault> {
    let orphan = tx.get_raw(&tx.keys.orphan(fs, ino))?.is_some();
    // Check the link count too, so that a wrong row in the orphan list cannot delete a live file.
    if let Some(inode) = tx.inode(fs, ino)?.filter(|inode| orphan && inode.attr.nlink == 0) {
        tx.delete(tx.keys.orphan(fs, ino));
        // A clone copies a snapshot in pages, so that must not change meanwhile.
        let may_forget = tx.is_level_five && inode.attr.kind == FileKind::Regular && !tx.snapshots.has_pauses();
        tx.reaped = may_forget.then_some((fs, ino));
        dir::destroy(tx, fs, inode)?;
    }
    Ok(MetaReply::Done)
}
