//! Creates a small tree in one log entry. A directory in another shard would cost a transaction of several.

use forebay_types::{Errno, InodeId, limits};
use forebay_wire::meta::{MetaReply, MutateOp, Mutation, TreeEntry};

use super::create;
use super::mkdir::{self, Placement};
use crate::error::Fault;
use crate::session::Outcome;
use crate::tx::Tx;

/// The first refusal refuses the whole mutation, which the caller rolls back.
pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, top: InodeId, entries: &[TreeEntry]) -> Result<MetaReply, Fault> {
    if m.cred.uid != 0 {
        return Err(Errno::NotPermitted.into());
    }
    if entries.len() > limits::FILES_PER_COMMIT {
        return Err(Errno::Invalid.into());
    }
    let mut made = Vec::with_capacity(entries.len());
    for TreeEntry { below, cred, name, mode, node } in entries {
        let parent = below.map_or(Some(top), |index| made.get(index as usize).copied()).ok_or(Errno::Invalid)?;
        let op = MutateOp::CreateTree { parent, entries: Vec::new() };
        let (m, mode) = (&Mutation { cred: cred.clone(), op, ..*m }, (*mode).into());
        let outcome = match node {
            None => mkdir::apply(tx, m, parent, name, mode, Placement::WithParent)?,
            Some(node) => {
                let new = create::New { parent, name, node, mode, exclusive: true, open: false };
                Outcome::Done(create::apply(tx, m, &new, None)?)
            }
        };
        let Outcome::Done(MetaReply::Entry { ino, .. }) = outcome else { return Err(Errno::Invalid.into()) };
        made.push(ino);
    }
    Ok(MetaReply::Done)
}
