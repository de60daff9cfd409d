use super::*;

fn limits(list: &str) -> MemoryLimits {
    MountOptions::parse(list, false).unwrap().memory.unwrap()
}

fn refusal(list: &str) -> String {
    MountOptions::parse(list, true).unwrap_err().to_string()
}

/// The daemon's memory when every cache is full.
fn full_bytes(limits: &MemoryLimits) -> u64 {
    let read_ahead = (limits.dirty_bytes / 2).max(2 * limits.read_ahead_bytes) + limits.read_ahead_bytes;
    let all = [
        FIXED_BYTES,
        limits.fuse_readers as u64 * READER_BYTES,
        limits.dirty_bytes * BYTES_PER_DIRTY_BYTE,
        read_ahead,
        limits.read_around_bytes,
        limits.extent_bytes,
        limits.leases as u64 * LEASE_BYTES,
        limits.name_bytes,
        limits.dentries as u64 * DENTRY_BYTES,
        limits.mirror_bytes * BYTES_PER_MIRROR_BYTE,
        limits.log_bytes * BYTES_PER_LOG_BYTE,
        limits.page_copy_bytes,
        2 * limits.dataset_index_bytes,
    ];
    all.iter().sum()
}

#[test]
fn full_caches_leave_the_allocator_its_headroom() {
    for mib in [256, 257, 300, 1000, 1024, 4096, 1 << 20] {
        for more in ["", ",read_around=0", ",read_around=20MiB", ",read_ahead=0", ",read_ahead=8MiB"] {
            let (total, limits) = (mib * MIB, limits(&format!("memory={mib}MiB{more}")));
            assert!((total / 4 * 3..=total - total / HEADROOM_PART).contains(&full_bytes(&limits)), "{limits:?}");
            assert!(limits.dirty_bytes >= 8 * MIB && limits.leases >= 10_000, "{limits:?}");
            assert!(limits.pool_bytes >= 2 * limits.dirty_bytes, "{limits:?}");
        }
    }
}

#[test]
fn options_for_one_cache_come_out_of_the_total() {
    let (plain, given) = (limits("memory=1GiB"), limits("read_around=400MiB,memory=1GiB,read_ahead=32MiB"));
    assert_eq!((given.read_around_bytes, given.read_ahead_bytes), (400 * MIB, 32 * MIB));
    assert!(given.leases < plain.leases / 2);
    assert!(limits("memory=1GiB,read_around=0").leases > plain.leases);
    for local in ["cache_size", "passthrough"] {
        assert!(limits(&format!("memory=1GiB,cache=/nvme,{local}=800GiB")).leases < plain.leases);
    }
}

#[test]
fn a_refusal_names_a_total_that_is_enough() {
    for (more, cause) in [
        ("read_around=64MiB", "read_around= takes 64 MiB"),
        ("read_ahead=1GiB", "read_ahead= takes 3072 MiB"),
        ("cache=/nvme,cache_size=1TiB,passthrough=1TiB", "cache_size= takes 544 MiB and passthrough= takes 288 MiB"),
    ] {
        let text = refusal(&format!("memory=256MiB,{more}"));
        assert!(text.contains("'memory=256MiB' leaves 36 MiB") && text.contains(cause), "{text}");
        limits(&format!("{more},{}", text.rsplit(' ').next().unwrap()));
    }
}

#[test]
fn the_total_is_a_size_with_a_minimum() {
    assert_eq!(MountOptions::parse("read_around=1TiB", false).unwrap().memory, None);
    assert_eq!(limits("memory=1MiB,memory=2GiB").total_bytes, 2 << 30);
    for (list, part) in [("memory=255MiB", "256MiB at least"), ("memory=0", "at least"), ("memory=all", "not a size")] {
        assert!(refusal(list).contains(part), "{}", refusal(list));
    }
    assert!(MountOptions::parse("memory", false).unwrap_err().to_string().contains("as in memory=SIZE"));
}

#[test]
fn anonymous_memory_is_read_from_the_status_file() {
    assert_eq!(anonymous_bytes("VmRSS:\t 9 kB\nRssAnon:\t    2048 kB\n"), Some(2 * MIB));
    assert_eq!(anonymous_bytes(""), None);
}
