use super::*;

const GIB: u64 = 1 << 30;

#[test]
fn threads_follow_cores() {
    let threads = |cores| Sizing::new(cores, 64 * GIB);
    let found = [1, 2, 4, 8, 16, 64, 256].map(threads).map(|sizing| (sizing.fuse_readers, sizing.workers));
    assert_eq!(found, [(2, 1), (2, 1), (2, 2), (2, 4), (4, 8), (16, 32), (16, 128)]);
}

#[test]
fn limits_follow_memory() {
    let limits = |memory| Sizing::new(8, memory);
    let found = [GIB / 2, 4 * GIB, 16 * GIB, 64 * GIB, 2048 * GIB].map(limits);
    let mib = found.map(|sizing| (sizing.dirty_limit_bytes / MIB, sizing.pool_bytes / MIB));
    assert_eq!(mib, [(64, 32), (256, 128), (256, 512), (1024, 2048), (2048, 4096)]);
}

fn memory_with(files: &[(&str, &str)]) -> u64 {
    let meminfo = [("/proc/meminfo", "MemTotal:       16777216 kB\nMemFree: 1 kB\n")];
    memory_bytes(|path| files.iter().chain(&meminfo).find(|file| path == Path::new(file.0)).map(|file| file.1.into()))
}

#[test]
fn the_lowest_cgroup_limit_counts() {
    assert_eq!(memory_with(&[]), 16 * GIB);
    let unified = [
        ("/proc/self/cgroup", "0::/system.slice/forebay.service\n"),
        ("/sys/fs/cgroup/system.slice/forebay.service/memory.max", "max\n"),
        ("/sys/fs/cgroup/system.slice/memory.max", "2147483648\n"),
    ];
    assert_eq!(memory_with(&unified), 2 * GIB);
    let legacy = [
        ("/proc/self/cgroup", "5:cpu:/other\n4:memory:/outside/container\n"),
        ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1073741824\n"),
        ("/sys/fs/cgroup/memory/other/memory.limit_in_bytes", "4096\n"),
    ];
    assert_eq!(memory_with(&legacy), GIB);
    let unlimited = [legacy[0], ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n")];
    assert_eq!(memory_with(&unlimited), 16 * GIB);
    assert_eq!(memory_bytes(|_| None), UNKNOWN_MEMORY_BYTES);
}

#[test]
fn a_large_machine_gets_higher_ceilings() {
    let [small, large] = [Sizing::new(2, 4 * GIB), Sizing::new(96, 512 * GIB)].map(|it| {
        let client = (it.background_requests, it.read_ahead_bytes / MIB, it.chunk_connections);
        (client, (it.metadata_threads, it.leases_per_shard, it.block_cache_bytes / MIB, it.store_jobs))
    });
    assert_eq!(small, ((512, 8, 2), (1, 1 << 19, 64, 2)));
    assert_eq!(large, ((3072, 48, 6), (16, 1 << 24, 1536, 12)));
}
