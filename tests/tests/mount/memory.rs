//! The mount option `memory=`.

use std::time::Duration;

use forebay_tests::cluster::MOUNT;
use forebay_tests::{ClusterSettings, Mounted, User};

const LIMIT_MIB: u64 = 256;

/// Writes (`w`) or compares (`r`) four streams of 80 MiB side by side, and then a number of small files.
const FILES: &str = r#"
import os, random, sys
from concurrent.futures import ThreadPoolExecutor
mode, count, MIB = sys.argv[1], int(sys.argv[2]), 1 << 20
noise = random.Random(1).randbytes(2 * MIB)
def piece(number, size):
    start = number * 4099 % MIB
    return noise[start:start + size]
def visit(path, pieces):
    with open(path, mode + 'b', buffering=0) as file:
        for data in pieces:
            assert file.write(data) == len(data) if mode == 'w' else file.read(len(data)) == data, path
        assert mode == 'w' or file.read(1) == b'', path
def stream(number):
    visit(f'stream{number}', (piece(number * 80 + at, MIB) for at in range(80)))
def directory(first):
    numbers = range(first, min(first + 1000, count))
    if mode == 'w':
        os.mkdir(str(first))
    else:
        assert sorted(map(int, os.listdir(str(first)))) == list(numbers), first
    for number in numbers:
        visit(f'{first}/{number}', [piece(number, 9000 if number % 64 == 0 else 1 + number % 700)])
with ThreadPoolExecutor(4) as threads:
    list(threads.map(stream, range(4)))
    list(threads.map(directory, range(0, count, 1000)))
"#;

/// Writes the files through one client process and compares them through the next.
fn keeps_to_the_limit(files: u32, deadline: Duration) {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 2048, ..ClusterSettings::small() }).unwrap();
    let (node, count) = (at.client(0), files.to_string());
    at.run(0, "true").unwrap();
    for mode in ["w", "r"] {
        at.cluster.unmount(node).unwrap();
        at.cluster.mount_command(node, &format!(",memory={LIMIT_MIB}MiB")).run().unwrap();
        let program = node.command("python3").args(["-c", FILES, mode, count.as_str()]).user(&User::alice());
        program.current_dir(format!("{MOUNT}/alice")).deadline(deadline).run().unwrap();
        // NUMA balancing leaves a process alone only if it has a policy of its own.
        node.shell(&User::root(), "! grep ' default ' /proc/$(pgrep -nx forebay-client)/numa_maps").unwrap();
        let peak = node.shell(&User::root(), "grep VmHWM /proc/$(pgrep -nx forebay-client)/status").unwrap();
        let peak_mib = peak.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap().div_ceil(1024);
        eprintln!("{files} files, mode {mode}: a peak of {peak_mib} MiB");
        assert!(peak_mib <= LIMIT_MIB, "mode {mode}: a peak of {peak_mib} MiB");
    }
}

#[test]
fn the_client_keeps_to_its_memory_limit() {
    keeps_to_the_limit(24_000, Duration::from_secs(120));
}

#[test]
fn long_the_client_keeps_to_its_memory_limit_with_two_million_files() {
    keeps_to_the_limit(2_000_000, Duration::from_secs(1500));
}
