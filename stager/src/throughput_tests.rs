use forebay_client::Cluster;
use forebay_types::{FsId, InodeId};

use super::*;

fn progress(state: TaskState, moved_bytes: u64, done_files: u64) -> Progress {
    Progress { version: 1, state, files: 9, done_files, bytes: 999, done_bytes: 0, moved_bytes, saved_bytes: 0 }
}

#[test]
fn each_byte_and_file_counts_once_across_joins_and_lost_movers() {
    let (throughput, fs, root) = (Throughput::default(), FsId(1), InodeId(2));
    let [recall, removal] = [(); 2].map(|()| Cluster::new_task_id().unwrap());
    throughput.started(removal, &TaskSpec::Remove { fs, parent: root, name: "view".into() });
    throughput.progressed(removal, &progress(TaskState::Done, 7, 7));
    for _ in 0..2 {
        throughput.started(recall, &TaskSpec::Recall { fs, root, range: None });
        throughput.progressed(recall, &progress(TaskState::Running, 100, 2));
    }
    assert_eq!(throughput.totals(), [Staged { bytes: 100, files: 2 }, Staged::default()]);
    throughput.lost(recall);
    throughput.progressed(recall, &progress(TaskState::Running, 0, 1));
    for _ in 0..2 {
        throughput.progressed(recall, &progress(TaskState::Done, 30, 3));
    }
    assert_eq!(throughput.totals(), [Staged { bytes: 130, files: 3 }, Staged::default()]);
    assert!(throughput.state().tasks.is_empty());
}
