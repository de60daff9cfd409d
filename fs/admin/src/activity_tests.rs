use super::*;

fn row(node: &str, job: u32, uid: u32, bytes: u64, age_ms: u64) -> ActivityRow {
    let mut recent = IoCounts::default();
    recent.read.record(bytes, 50);
    ActivityRow {
        node: node.into(),
        job: Some(job),
        uid,
        total: recent,
        recent,
        recent_ms: 2000,
        age_ms,
        ..Default::default()
    }
}

#[test]
fn groups_are_ranked_by_their_current_load() {
    let rows = vec![row("a", 7, 0, 2000, 0), row("b", 7, 0, 4000, 0), row("a", 8, 0, 1 << 30, 60_000)];
    let sample = Sample { rows, ..Sample::default() };
    let jobs = group(&sample, GroupBy::Job);
    assert_eq!((jobs[0].job, jobs[0].nodes, jobs[0].read_bytes_per_sec), (Some(7), 2, 3000.0));
    assert_eq!((jobs[1].read_bytes, jobs[1].read_bytes_per_sec, jobs[1].mean_us), (1 << 30, 0.0, None));
    let names = |by| group(&sample, by).into_iter().map(|usage| usage.name).collect::<Vec<_>>();
    assert_eq!(names(GroupBy::Node), ["b", "a"]);
    assert_eq!(names(GroupBy::User), ["root"]);
}

#[test]
fn another_user_who_names_a_job_does_not_add_to_it() {
    let sample = Sample { rows: vec![row("a", 7, 1000, 20, 0), row("a", 7, 1001, 10, 0)], ..Sample::default() };
    let found: Vec<_> = group(&sample, GroupBy::Job).iter().map(|usage| (usage.uid, usage.read_bytes)).collect();
    assert_eq!(found, [(Some(1000), 20), (Some(1001), 10)]);
}
