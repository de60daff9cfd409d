//! The cost of a large sequential write to the client and the storage hosts, measured by their own counters.

use std::time::Duration;

use forebay_tests::{ClusterSettings, Mounted, User, wait};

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
}
