//! The cost of a large sequential write to the storage hosts, measured by their own counters.

use forebay_tests::{ClusterSettings, Mounted};

#[test]
fn a_checkpoint_takes_few_chunk_requests_and_hosts_copy_little_of_it() {
    const MIB: u64 = 128;
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 256, ..ClusterSettings::default() }).unwrap();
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
    at.remount(0).unwrap();
    at.run(0, "cmp /run/lab/shared/source checkpoint").unwrap();
}
