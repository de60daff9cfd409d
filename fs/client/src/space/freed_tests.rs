use bytes::Bytes;
use forebay_types::InodeId;
use forebay_wire::meta::SetAttr;

use super::*;

#[test]
fn quota_is_awaited_briefly_after_freeing_space() {
    let freed = FreedSpace::default();
    assert!(!freed.is_awaited(0));
    freed.note(1_000);
    let until = 1_000 + FREED_QUOTA_WAIT.as_nanos() as u64;
    assert!(freed.is_awaited(1_000) && freed.is_awaited(until - 1) && !freed.is_awaited(until));
    // An out-of-order note does not shorten the wait.
    freed.note(5_000);
    freed.note(2_000);
    assert!(freed.is_awaited(until + 3_999) && !freed.is_awaited(until + 4_000));
}

#[test]
fn removal_replacement_and_truncation_free_space() {
    let (ino, name) = (InodeId::ROOT, Bytes::from_static(b"n"));
    let rename = |how| MutateOp::Rename {
        parent: ino,
        name: name.clone(),
        new_parent: ino,
        new_name: name.clone(),
        how,
        expected: Vec::new(),
    };
    assert!(frees(&MutateOp::Unlink { parent: ino, name: name.clone() }));
    assert!(frees(&MutateOp::Rmdir { parent: ino, name: name.clone(), expected: Vec::new() }));
    assert!(frees(&MutateOp::SetAttr { ino, set: SetAttr { size: Some(0), ..SetAttr::default() } }));
    assert!(!frees(&MutateOp::SetAttr { ino, set: SetAttr { mode: Some(0o600), ..SetAttr::default() } }));
    assert!(frees(&rename(RenameHow::Replace)));
    assert!(!frees(&rename(RenameHow::NoReplace)) && !frees(&rename(RenameHow::Exchange)));
    assert!(!frees(&MutateOp::Link { ino, parent: ino, name }));
}
