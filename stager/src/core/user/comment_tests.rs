use std::process::Command;

use super::{Policy, clock};

const CENTRAL_EUROPE: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
/// 2026-03-29 01:00 UTC.
const SUMMER_TIME_BEGINS_MS: u64 = 1_774_746_000_000;

#[test]
fn local_times_follow_daylight_saving_time() {
    if std::env::var("TZ").as_deref() != Ok(CENTRAL_EUROPE) {
        // Other threads may read this process's environment, so the zone needs a process of its own.
        let mut test = Command::new(std::env::current_exe().unwrap());
        let output = test.arg("local_times_follow_daylight_saving_time").env("TZ", CENTRAL_EUROPE).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains("ok. 1 passed"), "{printed}");
        return;
    }
    let local = Policy { local_time: true, ..Policy::default() };
    assert_eq!(clock(SUMMER_TIME_BEGINS_MS - 1, &local), "01:59");
    assert_eq!(clock(SUMMER_TIME_BEGINS_MS, &local), "03:00");
    assert_eq!(clock(SUMMER_TIME_BEGINS_MS, &Policy::default()), "01:00");
}
