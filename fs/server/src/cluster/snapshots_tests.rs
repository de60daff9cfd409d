use forebay_wire::snapshot::{CopyJob, SnapshotEntry};

use super::*;

#[test]
fn each_filesystem_runs_only_its_oldest_cut() {
    let entry = |id, fs, state| SnapshotEntry {
        id: FsId(id),
        fs: FsId(fs),
        name: format!("s{id}"),
        time_s: 0,
        state,
        schedule: None,
    };
    let snapshots = vec![
        entry(10, 1, SnapshotState::Ready),
        entry(11, 1, SnapshotState::Deleting),
        entry(12, 1, SnapshotState::Creating),
        entry(13, 1, SnapshotState::Creating),
        entry(14, 2, SnapshotState::Creating),
    ];
    let copies = vec![CopyJob { id: FsId(15), snapshot: FsId(10), into: FsId(3) }];
    let expected = [
        Work::Drop { fs: FsId(1), id: FsId(11) },
        Work::Cut { fs: FsId(1), id: FsId(12) },
        Work::Cut { fs: FsId(2), id: FsId(14) },
        Work::Copy { into: FsId(3), id: FsId(15), snapshot: FsId(10), is_clone: true },
    ];
    assert_eq!(
        runnable(&SnapshotCatalog { snapshots, copies, ..SnapshotCatalog::default() }),
        BTreeSet::from(expected)
    );
}
