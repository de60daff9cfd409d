//! The cost of a large sequential write, and of small reads, to the client and the storage hosts, measured by their own counters.

use std::time::Duration;

use forebay_tests::mounted::counters::{can_count_locks, growth};
use forebay_tests::posix::preload::compile;
use forebay_tests::wait::{self, Seen};
use forebay_tests::{ClusterSettings, Mounted, User};

const METRICS_PORT: u16 = 9441;

fn copied_by_client(at: &Mounted) -> Option<u64> {
    let (node, address) = (at.client(0), at.client(0).address());
    let get =
        format!("exec 3<>/dev/tcp/{address}/{METRICS_PORT}; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3");
    let page = node.shell(&User::root(), &get).ok()?;
    let line = page.lines().find(|line| line.starts_with("forebay_client_payload_copied_bytes_total"))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[test]
fn a_checkpoint_takes_few_chunk_requests_and_little_of_it_is_copied() {
    const MIB: u64 = 128;
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 256, ..ClusterSettings::default() }).unwrap();
    at.cluster.unmount(at.client(0)).unwrap();
    let metrics = format!(",metrics={}:{METRICS_PORT}", at.client(0).address());
    at.cluster.mount_command(at.client(0), &metrics).run().unwrap();
    wait::until_true("the client serves metrics", Duration::from_secs(120), || copied_by_client(&at).is_some())
        .unwrap();
    at.run(0, &format!("head -c {MIB}M /dev/urandom >/run/lab/shared/source")).unwrap();
    at.run(0, "dd if=/run/lab/shared/source of=checkpoint bs=16M conv=fsync status=none").unwrap();
    let stats = at.cluster.ask(&["stats"]).unwrap();
    let total = |name: &str| stats["total"][name].as_u64().unwrap_or_else(|| panic!("no {name} in {stats}"));
    let per_gib = total("client_requests_chunk") * 1024 / MIB;
    let (payload, copied) = ((MIB << 20) / 4 * 6, total("payload_copied_bytes"));
    println!("{per_gib} chunk requests per GiB; {copied} of {payload} bytes copied");
    assert!((1536..=2000).contains(&per_gib), "{per_gib} chunk requests per GiB");
    assert!(copied < payload / 20, "{copied} of {payload} bytes were copied");
    assert_eq!(total("pool_heap_fallbacks"), 0);
    let in_large_calls = copied_by_client(&at).unwrap();
    assert!(in_large_calls < (MIB << 20) / 20, "the client copied {in_large_calls} bytes of {MIB} MiB");
    at.run(0, "dd if=/run/lab/shared/source of=checkpoint bs=64K count=128 conv=fsync,notrunc status=none").unwrap();
    let in_small_calls = copied_by_client(&at).unwrap() - in_large_calls;
    assert!((100..105).contains(&(in_small_calls * 100 / (8 << 20))), "it copied {in_small_calls} bytes of 8 MiB");
    at.remount(0).unwrap();
    at.run(0, "cmp /run/lab/shared/source checkpoint").unwrap();
    small_reads_of_a_channel_share_requests(&at);
}

/// The program submits about 16 reads at a time, for six hosts.
fn small_reads_of_a_channel_share_requests(at: &Mounted) {
    const READS: u64 = 4096;
    at.cluster.unmount(at.client(0)).unwrap();
    at.cluster.mount_command(at.client(0), ",read_around=0").run().unwrap();
    let program = compile(&at.lab, "tests/bypass/random_reads.c").unwrap();
    let read = || at.run(0, &format!("{program} api checkpoint {READS} /run/lab/shared/source"));
    let (_, [requests, reads]) = growth(|| at.host_counts(["client_requests_chunk", "chunk_reads"]), read).unwrap();
    println!("{requests} requests for {reads} reads");
    assert!(reads >= READS * 9 / 10 && requests <= reads * 3 / 4, "{requests} requests for {reads} reads");
    if !can_count_locks().unwrap() {
        return;
    }
    // On a busy machine, late batches add to the count, so it gets several attempts.
    wait::until("a read takes at most 28 locks", Duration::from_secs(120), || {
        let locks = at.count_locks(0, &[&program, "api", "checkpoint", "1024", "/run/lab/shared/source"]).unwrap();
        let each = locks.total / 1024.0;
        println!("{each:.1} locks for each read");
        Ok(if (1.0..=28.0).contains(&each) { Seen::Yes(()) } else { Seen::NotYet(locks.by_function) })
    })
    .unwrap();
}
