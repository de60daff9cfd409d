//! Cross-shard copy: takes [references](crate::data::loans) on the stripes at their owning shard, then maps the extents into
//! the file here.
//!
//! The file is not locked meanwhile. If it has changed by then, the copy fails with `Busy` and must be retried, because
//! the client may have stopped waiting and written other data.

use forebay_types::FsId;
use forebay_wire::meta::{Loan, MetaError, MetaReply, SharedBytes};
use serde::{Deserialize, Serialize};

use super::Next;
use crate::data::loans;
use crate::error::Fault;
use crate::namespace::dir;
use crate::ops::share;
use crate::quota;
use crate::tx::Tx;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Borrow {
    pub shared: SharedBytes,
    /// The file's version when the copy was requested.
    pub version: u64,
    pub loans: Vec<Loan>,
}

impl Borrow {
    /// Handles the reply to `Lend`.
    pub fn answered(&self, tx: &mut Tx<'_>, fs: FsId, reply: &MetaReply) -> Result<Next, Fault> {
        if *reply != MetaReply::Done {
            return Ok(Next::Finish(reply.clone()));
        }
        loans::borrow(tx, &self.loans)?;
        let before = tx.savepoint();
        match self.copy(tx, fs) {
            Err(Fault::Refused(error)) => {
                tx.rollback(before);
                Ok(Next::Finish(MetaReply::Error(error)))
            }
            copied => copied.map(Next::Finish),
        }
    }

    fn copy(&self, tx: &mut Tx<'_>, fs: FsId) -> Result<MetaReply, Fault> {
        let file = dir::need_inode(tx, fs, self.shared.ino)?;
        if file.attr.version != self.version || !share::lacking(tx, &self.shared)?.is_empty() {
            return Err(MetaError::Busy.into());
        }
        let reply = share::map(tx, fs, file, &self.shared)?;
        quota::check(tx)?;
        Ok(reply)
    }
}
