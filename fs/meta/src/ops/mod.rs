//! Mutations, one per file: their checks and their changes to this shard. The steps that involve other shards are in
//! [`crate::txn`].

mod accessed;
mod allocate;
mod commit;
mod copy_range;
mod create;
mod create_tree;
mod end_session;
mod exchange;
mod fallocate;
mod give_up;
mod link;
pub(crate) mod logged;
pub(crate) mod make_root;
mod mkdir;
pub(crate) mod purge;
mod quota;
pub(crate) mod reap;
pub(crate) mod rename;
mod replay;
mod reserve;
pub(crate) mod rewrite;
mod rmdir;
mod setattr;
pub(crate) mod share;
mod tmpfile;
mod unlink;
pub(crate) mod xattr;

use forebay_types::{FsId, Geometry, PgId};
use forebay_wire::meta::{MetaReply, MutateOp, Mutation};

use crate::error::Fault;
use crate::fsck;
use crate::session::Outcome;
use crate::snapshot;
use crate::tx::Tx;

/// Applies a mutation that was not applied before.
pub(crate) fn mutate(tx: &mut Tx<'_>, m: &Mutation, placements: &[(PgId, Geometry)]) -> Result<Outcome, Fault> {
    let reply = match &m.op {
        MutateOp::MakeRoot => make_root::apply(tx, m),
        MutateOp::Create { parent, name, node, mode, exclusive, open, content } => {
            let new = create::New { parent: *parent, name, node, mode: *mode, exclusive: *exclusive, open: *open };
            create::apply(tx, m, &new, content.as_deref())
        }
        MutateOp::CreateAll { files } => create::apply_all(tx, m, files),
        MutateOp::CreateTree { parent, entries } => create_tree::apply(tx, m, *parent, entries),
        MutateOp::Mkdir { parent, name, mode } => {
            // A replay cannot span shards, so a directory that was created under a delegation stays with its parent.
            let placement = if tx.given.is_some() { mkdir::Placement::WithParent } else { mkdir::Placement::ByHash };
            return mkdir::apply(tx, m, *parent, name, *mode, placement);
        }
        MutateOp::Unlink { parent, name } => return unlink::apply(tx, m, *parent, name),
        MutateOp::ReplaceUnchanged { parent, name, old, content, new } => {
            return crate::txn::replace::begin(tx, m, (*parent, name), (*old, *content), *new);
        }
        MutateOp::Rmdir { parent, name, expected } => return rmdir::apply(tx, m, *parent, name, expected),
        MutateOp::Rename { parent, name, new_parent, new_name, how, expected } => {
            let from = rename::Place { dir: *parent, name };
            let to = rename::Place { dir: *new_parent, name: new_name };
            return rename::apply(tx, m, from, to, *how, expected);
        }
        MutateOp::Link { ino, parent, name } => return link::apply(tx, m, *ino, *parent, name),
        MutateOp::SetAttr { ino, set } => return setattr::apply(tx, m, *ino, set),
        MutateOp::SetXattr { ino, name, value, when } => return xattr::set(tx, m, *ino, name, value, *when),
        MutateOp::RemoveXattr { ino, name } => return xattr::remove(tx, m, *ino, name),
        MutateOp::AllocateStripes { class, .. } => allocate::apply(tx, m, (*class, FsId(0)), placements),
        MutateOp::AllocateTaggedStripes { class, .. } => allocate::apply(tx, m, (*class, m.fs), placements),
        MutateOp::Commit { ino, extents, receipts, size_at_least, touch, drop_privileges, .. } => {
            let (touch, drop_privileges) = (*touch, *drop_privileges);
            let new = commit::New { extents, receipts, size_at_least: *size_at_least, touch, drop_privileges };
            commit::apply(tx, m, *ino, &new)
        }
        MutateOp::CommitAll { files, receipts } => commit::apply_all(tx, m, files, receipts),
        MutateOp::Exchange { ino, expect, replace, receipts, xattr } => {
            exchange::apply(tx, m, *ino, &exchange::Swap { expect, replace, receipts, xattr: xattr.as_ref() })
        }
        MutateOp::ExchangeAll { files, receipts } => exchange::apply_all(tx, m, files, receipts),
        MutateOp::ExchangeUnlessLast { file, receipts } => exchange::apply_unless_last(tx, m, file, receipts),
        MutateOp::GiveUpStripes { stripes, settled } => give_up::apply(tx, m, stripes, *settled),
        MutateOp::EndSession { session } => end_session::apply(tx, m, *session),
        MutateOp::Tmpfile { parent, mode, linkable } => tmpfile::apply(tx, m, *parent, *mode, *linkable),
        &MutateOp::Fallocate { ino, range, zero, keep_size, drop_privileges } => {
            fallocate::apply(tx, m, ino, fallocate::Shape { range, zero, keep_size, drop_privileges, reserve: None })
        }
        &MutateOp::Reserve { ino, range, zero, keep_size, drop_privileges, free_bytes } => {
            let reserve = Some(free_bytes);
            fallocate::apply(tx, m, ino, fallocate::Shape { range, zero, keep_size, drop_privileges, reserve })
        }
        &MutateOp::CopyRange { from, range, to, to_offset, drop_privileges } => {
            copy_range::apply(tx, m, copy_range::Copy { from, range, to, to_offset, drop_privileges })
        }
        MutateOp::Share(shared) => return share::apply(tx, m, shared, false),
        MutateOp::ShareHotCopy(shared) => return share::apply(tx, m, shared, true),
        MutateOp::Accessed { ino, at } => accessed::apply(tx, m, *ino, *at),
        MutateOp::AccessedAll { files } => accessed::apply_all(tx, m, files),
        MutateOp::ReserveInodes { count } => reserve::apply(tx, *count),
        MutateOp::Logged { ops } => return logged::apply(tx, m, ops),
        MutateOp::Replay(replay) => return replay::apply(tx, m, &replay.ops),
        MutateOp::Rewritable { .. } => Ok(MetaReply::Done),
        MutateOp::Rewrite(op) => rewrite::apply(tx, m, op),
        MutateOp::Quota(change) => return quota::apply(tx, m, change),
        MutateOp::Dedup(op) => return crate::data::dedup::apply(tx, m, op),
        MutateOp::Purge { from } => purge::apply(tx, m, from.as_deref()),
        MutateOp::Repair(repair) => fsck::repair::apply(tx, m, repair),
        MutateOp::Snapshot(op) => snapshot::steps::apply(tx, m, *op),
    }?;
    Ok(Outcome::Done(reply))
}
