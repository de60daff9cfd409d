use super::*;

#[test]
fn only_changes_are_described_and_without_secrets() {
    assert_eq!(Change::of_job(&LoopRequest::Status(Some(7))), None);
    assert_eq!(Change::of_dataset(&DatasetRequest::List { target: None }), None);
    let redirect = Amendment::Redirect { output: None, destination: "az://c/p?sig=SECRET".into() };
    assert_eq!(Change::of_job(&LoopRequest::Amend(7, redirect)).unwrap().1, "job redirect 7 (hidden)");
    let pin = Change::of_dataset(&DatasetRequest::Pin { target: "s3://b/a\nb".into() });
    assert_eq!(pin, Some(Change(EventCategory::Dataset, r"dataset pin s3://b/a\nb".into())));
}

#[test]
fn a_user_cannot_flood_the_log() {
    let (queue, mut queued) = mpsc::channel(QUEUE);
    let (mut audit, now) = (Audit { queue, windows: HashMap::new() }, Instant::now());
    let mut events_of = |uid: u32, now: Instant| -> Vec<String> {
        for _ in 0..50 {
            audit.record(uid, Change::of_job(&LoopRequest::Retry(1)).unwrap(), now);
        }
        std::iter::from_fn(|| queued.try_recv().ok()).map(|(_, change)| change.1).collect()
    };
    let first = events_of(7, now);
    assert!(first.len() == 20 && first[18] == "job retry 1" && first[19].contains("stager's log"), "{first:?}");
    let later = [(7, now), (8, now), (0, now), (7, now + WINDOW)].map(|(uid, now)| events_of(uid, now).len());
    assert_eq!(later, [0, 20, 50, 20]);
}
