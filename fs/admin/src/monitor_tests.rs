use super::*;

#[test]
fn steady_alerts_are_raised_and_cleared_once_even_across_a_restart() {
    let (subject, cause, remedy) = ("st1".to_owned(), "it is down".to_owned(), "start it".to_owned());
    let down = [Alert { code: "host-down", severity: Severity::Warning, subject, cause, remedy }];
    let feed = |saved: &mut Saved, alerts: &[Alert], is_complete: bool, samples: u32| -> Vec<String> {
        (0..samples).flat_map(|_| saved.alerts.update(alerts, is_complete)).map(|event| event.text).collect()
    };
    let mut saved = Saved::default();
    assert!(feed(&mut saved, &down, true, 2).is_empty() && feed(&mut saved, &[], true, 1).is_empty());
    assert_eq!(feed(&mut saved, &down, true, 9), ["raised host-down st1: it is down; start it"]);
    let dir = tempfile::tempdir().unwrap();
    save(&dir.path().join("state"), &saved).unwrap();
    let mut saved = load(&dir.path().join("state"));
    assert!(feed(&mut saved, &down, true, 9).is_empty() && feed(&mut saved, &[], false, 9).is_empty());
    assert_eq!(feed(&mut saved, &[], true, 9), ["cleared host-down st1"]);
}

#[test]
fn a_full_disk_stays_raised_while_its_daemon_is_away() {
    let (subject, none) = (|| "stager".to_owned(), String::new);
    let alert = |code| Alert { code, severity: Severity::Critical, subject: subject(), cause: none(), remedy: none() };
    let mut raised = Raised::default();
    let mut feed = |alerts: &[Alert]| (0..9).flat_map(|_| raised.update(alerts, true)).count();
    assert_eq!([feed(&[alert("journal-disk-full")]), feed(&[alert("stager-away")]), feed(&[])], [1, 1, 2]);
}

#[test]
fn history_is_bounded() {
    let mut history = History::default();
    for step in 1..=3_000 {
        history.add_rate(RatePoint { time_ms: step, load: rates::Load::default() });
        let point = CapacityPoint { time_ms: step * 300_000, total_bytes: 2, used_bytes: 1 };
        assert!(history.add_capacity(point) && !history.add_capacity(point));
    }
    assert_eq!((history.rates.len(), history.capacity.len()), (1_800, 2_016));
    assert_eq!(history.after(2_998).rates.len(), 2);
}
