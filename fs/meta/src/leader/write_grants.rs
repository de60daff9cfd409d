//! Answers a request to write: with range leases if the file is shared, and otherwise with the exclusive lease.

use forebay_types::{Attr, ByteRange, LeaseMode};
use forebay_wire::meta::{Grant, MetaAnswer, MetaReply};

use crate::leader::grants::Requester;
use crate::leader::lease::{Exclusive, LeasePriority, LeaseTable, RangeGrant};

/// Set-user-id and set-group-id bits.
const PRIVILEGE_BITS: u16 = 0o6000;

/// Answers [`WriteLease`](forebay_wire::meta::ReadOp::WriteLease) for the file whose stored attributes are `attr`.
/// Returns `None` if the request must wait.
pub(super) fn try_write_lease(
    table: &mut LeaseTable,
    now: u64,
    by: Requester<'_>,
    attr: Attr,
    wanted: (ByteRange, &[ByteRange]),
) -> Option<MetaAnswer> {
    let inode = (by.fs, attr.ino);
    if attr.sealed || attr.capability || attr.mode & PRIVILEGE_BITS != 0 {
        // Writing to such a file fails or drops its privileges, which must not wait for a flush.
        table.end_sharing(inode, now);
    }
    match table.ranges(inode, by.session, wanted, now) {
        RangeGrant::Wait => return None,
        RangeGrant::Granted(ranges) => {
            let after = table.last_revocation(by.session);
            return Some(MetaReply::Ranges { ino: attr.ino, ranges, after }.into());
        }
        RangeGrant::NotShared => {}
    }
    if !table.may_write(inode, by.session, now) {
        return None;
    }
    let mut answer = MetaAnswer::from(MetaReply::Attr(attr));
    match table.exclusive(inode, by.session, LeasePriority::UnlessContended, now) {
        Exclusive::Wait => return None,
        Exclusive::Granted => {
            let after = table.last_revocation(by.session);
            answer.grants.push(Grant { attr, mode: LeaseMode::Exclusive, for_us: None, after });
        }
        Exclusive::Refused => {}
    }
    Some(answer)
}
