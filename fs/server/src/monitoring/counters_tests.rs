use super::*;

#[test]
fn requests_are_counted_by_service_and_role() {
    let counters = Counters::new();
    for service in Service::ALL {
        counters.asked(service, Role::Client, 10);
    }
    counters.asked(Service::Raft, Role::Host, 100);
    counters.asked(Service::Raft, Role::Host, 100);
    counters.answered(5);
    let store = KvStats { put_bytes: 1, log_bytes: 2, flush_bytes: 3, compaction_bytes: 4, log_flushes: 6 };
    let told = counters.tell("storage1", store, &[]);
    assert_eq!(told.name, "storage1");
    for service in Service::ALL {
        let [clients, hosts] = stats::requests(service).map(|name| told.get(name));
        assert_eq!((clients, hosts), (1, if service == Service::Raft { 2 } else { 0 }), "{service:?}");
    }
    assert_eq!(told.requests(), [7, 2]);
    assert_eq!((told.get(stats::REQUEST_BYTES), told.get(stats::ANSWER_BYTES)), (270, 5));
    assert_eq!((told.get(stats::STORE_PUT_BYTES), told.store_written_bytes()), (1, 9));
    assert_eq!(told.get(stats::STORE_LOG_FLUSHES), 6);
    assert!((3..told.get(stats::OPEN_FILES_LIMIT)).contains(&told.get(stats::OPEN_FILES)));
    assert!(told.get(stats::MEMORY_BYTES) > 1 << 20, "a process with less than a mebibyte");
}

#[test]
fn counter_names_are_unique() {
    let told = Counters::new().tell("h", KvStats::default(), &[]);
    let names: std::collections::BTreeSet<&str> = told.counts.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names.len(), told.counts.len());
    assert_eq!(told.get("no such name"), 0);
}

#[test]
fn resident_memory_does_not_depend_on_the_page_size() {
    assert_eq!(resident_bytes("Name:\tforebayd\nVmHWM:\t 192 kB\nVmRSS:\t  128 kB\n"), Some(128 << 10));
    assert_eq!(resident_bytes(""), None);
}
