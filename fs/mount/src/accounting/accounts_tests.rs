use super::*;

fn operations(count: u64) -> IoCounts {
    IoCounts { metadata_operations: count, ..IoCounts::default() }
}

#[test]
fn an_account_is_reported_until_a_host_has_it_and_then_expires() {
    let (mut accounts, now) = (Accounts::default(), Instant::now());
    accounts.add(Some(7), 1000, &operations(3), now);
    let first = accounts.changes(now, "n", "fs");
    accounts.add(Some(7), 1000, &operations(2), now);
    let second = accounts.changes(now + Duration::from_secs(3), "n", "fs");
    assert_eq!((second[0].id, second[0].total, second[0].recent), (first[0].id, operations(5), operations(2)));
    assert_eq!(second[0].recent_ms, 3000);
    assert_eq!(accounts.changes(now + IDLE_TIME, "n", "fs").len(), 1);
    accounts.delivered(&[((Some(7), 1000), 5)]);
    assert!(accounts.changes(now + IDLE_TIME, "n", "fs").is_empty());
    assert_eq!((accounts.list().len(), accounts.total), (0, operations(5)));
}

#[test]
fn the_table_is_bounded_and_loses_no_count() {
    let (mut accounts, now) = (Accounts::default(), Instant::now());
    for job in 1..=2000 {
        accounts.add(Some(job), 1000, &operations(1), now);
    }
    assert_eq!(accounts.list().len(), JOBS_PER_USER + 1);
    for uid in 2000..7000 {
        accounts.add(Some(1), uid, &operations(1), now);
    }
    let list = accounts.list();
    assert_eq!(list.len(), ROWS_PER_MESSAGE);
    assert_eq!(list.iter().map(|account| account.counts.operations()).sum::<u64>(), 7000);
}
