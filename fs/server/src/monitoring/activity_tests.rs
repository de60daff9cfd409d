use forebay_wire::activity::IoCounts;

use super::*;

fn row(id: u64, job: u32, uid: u32, operations: u64) -> ActivityRow {
    let total = IoCounts { metadata_operations: operations, ..IoCounts::default() };
    ActivityRow { id, job: Some(job), uid, total, ..ActivityRow::default() }
}

#[test]
fn a_late_report_does_not_replace_a_newer_one() {
    let table = ActivityTable::default();
    table.record(1_000, vec![row(1, 7, 1000, 5)]);
    table.record(2_000, vec![row(1, 7, 1000, 9)]);
    table.record(3_000, vec![row(1, 7, 1000, 6)]);
    let found = table.select(3_500, ActivityQuery::default());
    assert_eq!(found.rows, [ActivityRow { age_ms: 1_500, ..row(1, 7, 1000, 9) }]);
}

#[test]
fn queries_select_by_job_user_and_age() {
    let table = ActivityTable::default();
    table.record(0, vec![row(1, 7, 1000, 1)]);
    table.record(100, vec![row(2, 7, 1001, 1)]);
    table.record(200, vec![row(3, 8, 1000, 1)]);
    let ids = |now_ms, job, uid, within_ms| -> Vec<u64> {
        table.select(now_ms, ActivityQuery { job, uid, within_ms }).rows.iter().map(|row| row.id).collect()
    };
    assert_eq!(ids(200, Some(7), None, None), [2, 1]);
    assert_eq!(ids(200, Some(7), Some(1000), None), [1]);
    assert_eq!(ids(200, None, None, Some(100)), [3, 2]);
    assert_eq!(ids(KEEP_MS + 150, None, None, None), [3]);
}

#[test]
fn one_users_many_jobs_do_not_push_out_another_users() {
    let table = ActivityTable::default();
    table.record(0, vec![row(0, 1, 1000, 1)]);
    table.record(10, (1..=MAX_ROWS as u32 + 100).map(|job| row(job.into(), job, 1001, 1)).collect());
    assert!(table.rows.lock().unwrap().len() <= MAX_ROWS);
    assert_eq!(table.select(20, ActivityQuery { uid: Some(1000), ..ActivityQuery::default() }).rows.len(), 1);
    let all = table.select(20, ActivityQuery::default());
    assert_eq!((all.rows.len(), all.truncated), (ROWS_PER_MESSAGE, true));
}

#[test]
fn the_largest_reply_fits_a_message() {
    let mut huge = IoCounts { metadata_operations: u64::MAX, metadata_time_us: u64::MAX, ..IoCounts::default() };
    (huge.fuse_bytes, huge.dataset_mount_bytes, huge.channel_bytes) = (u64::MAX, u64::MAX, u64::MAX);
    for side in [&mut huge.read, &mut huge.write] {
        (side.operations, side.bytes, side.time_us) = (u64::MAX, u64::MAX, u64::MAX);
        side.sizes.fill(u64::MAX);
    }
    let (node, filesystem) = ("é".repeat(300), "f".repeat(300));
    let table = ActivityTable::default();
    table.record(0, vec![ActivityRow { node, filesystem, total: huge, recent: huge, ..row(u64::MAX, 1, 1, 1) }]);
    let bytes = forebay_wire::encode(&table.select(0, ActivityQuery::default())).len();
    assert!(bytes * ROWS_PER_MESSAGE < forebay_types::limits::BODY_MAX_BYTES, "{bytes} bytes for a row");
}

#[test]
fn a_filesystem_inherits_no_rows_with_a_reused_name() {
    let table = ActivityTable::default();
    let rows_with_id = |id| {
        let (id, name, compression) = (forebay_types::FsId(id), "work".into(), Default::default());
        table.follow(&[forebay_wire::map::FsEntry { id, name, compression }]);
        table.select(1, ActivityQuery::default()).rows.len()
    };
    table.record(0, vec![ActivityRow { filesystem: "work".into(), ..row(1, 7, 1000, 5) }]);
    assert_eq!([1, 1, 2].map(rows_with_id), [1, 1, 0]);
}
