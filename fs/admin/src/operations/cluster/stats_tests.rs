use super::*;

fn host(id: u32, put: u64, written: u64) -> HostReply {
    let counts = [
        (stats::UPTIME_MS, 90_000),
        (stats::STORE_PUT_BYTES, put),
        (stats::STORE_LOG_BYTES, written - 1),
        (stats::STORE_COMPACTION_BYTES, 1),
        (stats::STORE_LOG_FLUSHES, 7),
        (stats::DRIVE_WRITTEN_BYTES, 1040),
        (stats::DRIVE_CLEANED_BYTES, 60),
        (stats::MOVED_BYTES, 40),
        (stats::requests(forebay_wire::frame::Service::Meta)[0], 3),
    ];
    let counts = counts.map(|(name, value)| (name.to_owned(), value)).to_vec();
    HostReply {
        id: HostId(id),
        name: format!("storage{id}"),
        reply: Ok(HostStats { name: format!("storage{id}"), counts }),
    }
}

fn samples() -> Vec<HostReply> {
    let silent = HostReply { id: HostId(3), name: "storage3".into(), reply: Err("no connection".into()) };
    vec![host(1, 100, 250), host(2, 300, 350), silent]
}

#[test]
fn amplification_is_computed_from_the_totals() {
    let value = serde_json::json!(counters(&samples()));
    assert_eq!(value["hosts"][0]["counts"][stats::STORE_PUT_BYTES], 100);
    assert_eq!(value["hosts"][0]["store_write_amplification"], 2.5);
    assert_eq!(value["hosts"][2]["error"], "no connection");
    assert_eq!(value["total"][stats::STORE_LOG_FLUSHES], 14);
    assert_eq!(value["total"][CLIENT_REQUESTS], 6);
    assert_eq!(value["total"][HOST_REQUESTS], 0);
    assert_eq!(value["total"][STORE_WRITTEN_BYTES], 600);
    assert!(value["total"][stats::UPTIME_MS].is_null());
    assert_eq!(value["store_write_amplification"], 1.5);
    assert_eq!(value["drive_copied_per_written"], 0.1);
}

#[test]
fn host_without_puts_has_no_amplification() {
    let value = serde_json::json!(counters(&[host(1, 0, 10)]));
    assert!(value["store_write_amplification"].is_null());
}
