use std::collections::BTreeMap;

use super::*;

#[test]
fn unreachable_host_is_listed_with_its_error() {
    let total = BTreeMap::from([(stats::STORE_LOG_FLUSHES.to_owned(), 14)]);
    let idle = HostCounters {
        id: 1,
        name: "storage1".into(),
        counts: Some(total.clone()),
        store_write_amplification: Some(None),
        error: None,
    };
    let error = Some("no connection".into());
    let silent = HostCounters { id: 3, name: "storage3".into(), counts: None, store_write_amplification: None, error };
    let hosts = vec![idle, silent];
    let text =
        as_text(&Counters { hosts, total, store_write_amplification: Some(1.5), drive_copied_per_written: None }, true);
    assert!(text.contains("storage3  does not answer") && text.contains("storage3: no connection"), "{text}");
    assert!(text.contains("1.50 bytes written") && text.contains(" -  "), "{text}");
    let counted = text.lines().find(|line| line.starts_with(stats::STORE_LOG_FLUSHES)).unwrap();
    assert!(counted.ends_with(" 14"), "{text}");
}
