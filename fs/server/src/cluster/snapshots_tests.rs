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

#[test]
fn a_recovery_finishes_missed_copies_before_any_other_work() {
    let (fs, state) = (FsId(1), SnapshotState::Deleting);
    let snapshots = vec![SnapshotEntry { id: FsId(10), fs, name: "old".into(), time_s: 0, state, schedule: None }];
    let copies = vec![CopyJob { id: FsId(12), snapshot: FsId(11), into: fs }, CopyJob::catch_up(FsId(99), fs)];
    assert_eq!(
        runnable(&SnapshotCatalog { snapshots, copies, ..SnapshotCatalog::default() }),
        BTreeSet::from([Work::CatchUp { fs, id: FsId(99), listed: Some((FsId(12), FsId(11))) }])
    );
}

#[test]
fn a_recovery_repeats_no_restore_that_a_later_one_has_undone() {
    let copies = |all: &[(u32, u32)]| BTreeMap::from_iter(all.iter().map(|it| (FsId(it.0), FsId(it.1))));
    // Snapshot 3 was taken after restore 2, and before restore 4.
    assert_eq!(in_effect(&copies(&[(2, 1), (4, 1), (5, 3)])), copies(&[(2, 1), (5, 3)]));
}
