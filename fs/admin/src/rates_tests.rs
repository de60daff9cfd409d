use super::*;

/// A host whose reads of 1000 bytes each took 80 microseconds.
fn sample(name: &str, uptime_ms: u64, reads: u64) -> HostStats {
    let read = stats::Operation::Read;
    let counts = vec![
        (stats::UPTIME_MS.into(), uptime_ms),
        (stats::CHUNK_READS.into(), reads),
        (stats::CHUNK_READ_BYTES.into(), reads * 1000),
        (read.bucket_name(1), reads),
        (read.sum_name(), reads * 80),
    ];
    HostStats { name: name.into(), counts }
}

#[test]
fn rates_sum_over_hosts_and_skip_new_and_restarted_ones() {
    let before = [sample("a", 1000, 10), sample("b", 1000, 0), sample("restarted", 9000, 5)];
    let after = [sample("a", 3000, 110), sample("b", 2000, 10), sample("restarted", 500, 90), sample("new", 100, 7)];
    let Rates { total, hosts } = between(&before, &after);
    assert_eq!(hosts.iter().map(|host| host.load.ops.read_per_sec).collect::<Vec<_>>(), [50.0, 10.0]);
    assert_eq!(total.throughput, Throughput { read_bytes_per_sec: 60_000.0, write_bytes_per_sec: 0.0 });
    let read = total.latency.read.unwrap();
    assert_eq!((read.mean_us, read.p50_us, read.p99_us.floor()), (80.0, 75.0, 99.0));
    assert_eq!(total.latency.write, None);
}
