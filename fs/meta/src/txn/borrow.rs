//! A copy that names stripes of another shard: they are [lent](crate::loans) there, then the file gets them here.
//!
//! Nothing is held meanwhile. Where the file has changed by then the copy is to be asked for again: its author may have stopped waiting and
//! written something else.

use forebay_types::FsId;
use forebay_wire::meta::{Loan, MetaError, MetaReply, SharedBytes};
use serde::{Deserialize, Serialize};

use super::Next;
use crate::error::Fault;
use crate::ops::share;
use crate::tx::Tx;
use crate::{dir, loans, quota};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Borrow {
    pub shared: SharedBytes,
    /// The file's version when it was asked for.
    pub version: u64,
    pub loans: Vec<Loan>,
}

impl Borrow {
    /// Waited for: `Lend`.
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
