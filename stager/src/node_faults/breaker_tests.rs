use super::*;

const WINDOW_MS: Millis = 600_000;

fn report(node: &str, kind: FaultKind, code: &str) -> FaultReport {
    FaultReport { node: node.into(), job: 1, kind, code: code.into(), text: String::new() }
}

fn refused(node: &str) -> FaultReport {
    report(node, FaultKind::Refused, "E-NODE-MOUNT")
}

#[test]
fn an_outage_drains_nothing() {
    let mut breaker = Breaker::new(Limits::default());
    assert_eq!(breaker.step(0, &refused("n1"), false), Err(Spared::Outage));
    assert_eq!(breaker.step(1, &refused("n1"), true), Ok(()));
}

#[test]
fn a_timeout_drains_only_when_it_is_repeated_later_without_an_outage_between() {
    let (mut breaker, late) = (Breaker::new(Limits::default()), report("n1", FaultKind::Unresponsive, "E-X"));
    assert_eq!(breaker.step(0, &late, true), Err(Spared::FirstTimeout));
    assert_eq!(breaker.step(100, &late, true), Err(Spared::FirstTimeout));
    assert_eq!(breaker.step(40_000, &late, false), Err(Spared::Outage));
    assert_eq!(breaker.step(80_000, &late, true), Err(Spared::FirstTimeout));
    assert_eq!(breaker.step(120_000, &late, true), Ok(()));
}

#[test]
fn one_cause_on_a_thousand_nodes_drains_two_for_as_long_as_it_lasts() {
    let mut breaker = Breaker::new(Limits::default());
    let mut drained = 0;
    for node in 0..1000 {
        drained += u32::from(breaker.step(node * 10_000, &refused(&format!("n{node}")), true).is_ok());
    }
    assert_eq!(drained, 2);
    assert_eq!(breaker.step(10_000_000 + WINDOW_MS, &refused("n7"), true), Ok(()));
}

#[test]
fn different_causes_drain_at_most_max_drains_in_a_window() {
    let mut breaker = Breaker::new(Limits { max_drains: 2, ..Limits::default() });
    let mut step = |now, node: &str| breaker.step(now, &report(node, FaultKind::Refused, node), true);
    assert_eq!([step(0, "a"), step(1, "b"), step(2, "c")], [Ok(()), Ok(()), Err(Spared::TooManyDrains)]);
    assert_eq!(step(3, "a"), Ok(()), "a node counts once");
    assert_eq!(step(WINDOW_MS + 1, "c"), Ok(()));
    let mut never = Breaker::new(Limits { max_drains: 0, ..Limits::default() });
    assert_eq!(never.step(0, &refused("n1"), true), Err(Spared::TooManyDrains));
}
