use forebay_types::{FsId, InodeId, TierId, Uuid};

use super::*;
use crate::tier::{Progress, TaskState, TierError, TierReply};

/// The number of variants of [`TierError`] in version 18.
const V18_TIER_ERRORS: u8 = 13;

#[test]
fn a_request_needs_the_version_of_its_newest_part() {
    let admin = |request| ClusterRequest::Admin { id: Uuid::NIL, request }.min_version();
    let (fs, name) = (String::from("fs"), String::from("tier"));
    assert_eq!(admin(AdminRequest::DetachTier { fs: fs.clone(), name: name.clone() }), V18);
    assert_eq!(admin(AdminRequest::UpdateTier { fs, name, options: Vec::new() }), V19);

    let export = |conflict| {
        let spec = TaskSpec::Export {
            fs: FsId(1),
            root: InodeId::ROOT,
            tier: TierId(1),
            prefix: String::new(),
            as_user: None,
            conflict,
            manifest: String::new(),
            marker: String::new(),
            label: String::new(),
        };
        TierRequest::Start { task: Uuid::NIL, spec: Box::new(spec) }.min_version()
    };
    assert_eq!([Conflict::Overwrite, Conflict::Version].map(export), [V18, V19]);
    assert_eq!(ReadOp::Fsck(FsckRead::Loans { loans: Vec::new() }).min_version(), V18);
    assert_eq!(ReadOp::Fsck(FsckRead::FileUse { inodes: Vec::new() }).min_version(), V19);
}

#[test]
fn new_tier_errors_reach_old_callers_as_released_ones() {
    let (object, reason) = (|| String::from("a/b"), || String::from("is a pipe"));
    let failed = |error| {
        TierReply::Progress(Progress {
            version: 3,
            state: TaskState::Failed(error),
            files: 1,
            done_files: 0,
            bytes: 2,
            done_bytes: 0,
            moved_bytes: 0,
            saved_bytes: 0,
        })
    };
    for error in [
        TierError::NoOutput { path: object() },
        TierError::NotCopyable { path: object(), reason: reason() },
        TierError::Archived { url: object() },
        TierError::Rejected { url: object(), reason: reason() },
    ] {
        assert!(crate::encode(&error)[0] >= V18_TIER_ERRORS);
        let TierReply::Error(old) = TierReply::Error(error.clone()).for_version(V18) else { panic!("{error}") };
        assert!(crate::encode(&old)[0] < V18_TIER_ERRORS, "{old:?}");
        assert!(old.to_string().contains("a/b") && !old.is_transient(), "{old}");
        assert_eq!(failed(error.clone()).for_version(V18), failed(old));
        assert_eq!(failed(error.clone()).for_version(V19), failed(error));
    }
}
