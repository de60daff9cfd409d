use super::*;

fn at(secs: i64) -> Timestamp {
    Timestamp { secs, nanos: 0 }
}

fn quota(hard: u64, soft: u64) -> Quota {
    let limits = |bytes| Limits { bytes: Some(bytes), inodes: None };
    Quota { hard: limits(hard), soft: limits(soft), grace_secs: 100 }
}

#[test]
fn soft_limit_becomes_hard_after_grace() {
    let quota = quota(1000, 500);
    let over = quota.over(Space::new(501, 9), &OverSince::default(), at(7));
    assert_eq!(over, OverSince { bytes: Some(at(7)), inodes: None });
    assert_eq!(quota.in_force(&over, at(106)).bytes, Some(1000));
    assert_eq!(quota.in_force(&over, at(107)).bytes, Some(500));
    assert_eq!(quota.in_force(&over, at(107)).inodes, None);
}

#[test]
fn grace_runs_only_while_over_soft_limit() {
    let quota = quota(1000, 500);
    let over = quota.over(Space::new(501, 0), &OverSince::default(), at(7));
    let still = quota.over(Space::new(600, 0), &over, at(50));
    assert_eq!(still, over);
    assert_eq!(quota.over(Space::new(500, 0), &over, at(50)), OverSince::default());
}

#[test]
fn soft_limit_without_hard_limit_is_enforced() {
    let quota = Quota { hard: Limits::default(), soft: Limits { bytes: None, inodes: Some(3) }, grace_secs: 0 };
    let over = quota.over(Space::new(1 << 40, 4), &OverSince::default(), at(7));
    assert_eq!(quota.in_force(&over, at(7)), Limits { bytes: None, inodes: Some(3) });
}
