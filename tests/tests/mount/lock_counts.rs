//! How many mutexes the client locks for a file or a read: those of its own code, and those of its runtime.

use std::time::Duration;

use forebay_tests::mounted::counters::{LockCounts, can_count_locks, growth};
use forebay_tests::posix::preload::compile;
use forebay_tests::wait::{self, Seen};
use forebay_tests::{ClusterSettings, Mounted};

const FILES: u32 = 400;
const PER_CREATE: f64 = 40.0;
/// The target is 60. A busy machine counts 63 to 73, of which the runtime's wake-ups are 12 or more.
const PER_SMALL_READ: f64 = 75.0;
/// Of 4 KiB, 32 at a time, from six hosts.
const READS: u32 = 2048;
const PER_READ: f64 = 10.0;
const REQUESTS_PER_READ: f64 = 0.25;

/// Takes a verb, a directory, a number of files and their size.
const WORK: &str = r#"
import os, random, sys
verb, top, count, size = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
if verb == "put": os.mkdir(top)
os.chdir(top)
numbers = range(count) if verb == "put" else random.Random(1).sample(range(count), count)
for number in numbers:
    fd = os.open(f"{number:06}", os.O_WRONLY | os.O_CREAT | os.O_EXCL if verb == "put" else os.O_RDONLY)
    if verb == "get": assert os.fstat(fd).st_size == len(os.read(fd, size)) == size
    elif size: os.write(fd, os.urandom(size))
    os.close(fd)
"#;

/// On a busy machine, timers and late batches add to the count, so it gets several attempts.
fn assert_at_most(limit: f64, what: &str, mut count: impl FnMut() -> f64) {
    wait::until(&format!("{what} are at most {limit}"), Duration::from_secs(120), || {
        let each = count();
        eprintln!("{what}: {each:.2}");
        assert!(each > limit / 4.0, "some are not counted");
        Ok(if each <= limit { Seen::Yes(()) } else { Seen::NotYet(each.to_string()) })
    })
    .unwrap();
}

fn per(units: u32, LockCounts { total, by_function }: LockCounts) -> f64 {
    eprintln!("for {units}:\n{by_function}");
    total / f64::from(units)
}

#[test]
fn small_files_take_few_locks() {
    if !can_count_locks().unwrap() {
        return;
    }
    let (at, files) = (Mounted::start(1, &ClusterSettings::small()).unwrap(), FILES.to_string());
    at.run(0, &format!("python3 -c '{WORK}' put small {files} 102400; sync -f .")).unwrap();
    let count = |verb, top: &str, size| {
        per(FILES, at.count_locks(0, &["python3", "-c", WORK, verb, top, &files, size]).unwrap())
    };
    let mut round = 0;
    assert_at_most(PER_CREATE, "the locks of a create", || {
        round += 1;
        count("put", &format!("empty-{round}"), "0")
    });
    assert_at_most(PER_SMALL_READ, "the locks of a small file's read", || {
        // Each attempt must record access times, as a first read does.
        at.run(0, "touch -a -d 2020-01-01 small/*; sync -f .").unwrap();
        at.remount(0).unwrap();
        count("get", "small", "102400")
    });
}

#[test]
fn small_reads_share_requests_and_take_few_locks() {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 256, ..ClusterSettings::default() }).unwrap();
    let (source, reads) = ("/run/lab/shared/source", READS.to_string());
    at.run(0, &format!("head -c 64M /dev/urandom >{source}; dd if={source} of=table bs=4M conv=fsync status=none"))
        .unwrap();
    at.cluster.unmount(at.client(0)).unwrap();
    // The file must not fit.
    at.cluster.mount_command(at.client(0), ",read_around=2MiB").run().unwrap();
    let (program, can_count_locks) =
        (compile(&at.lab, "tests/bypass/random_reads.c").unwrap(), can_count_locks().unwrap());
    for mode in ["api-32", "aio-32"] {
        let command = [&program[..], mode, "table", &reads, source];
        assert_at_most(REQUESTS_PER_READ, &format!("the requests of a read by {mode}"), || {
            let counts = || at.host_counts(["client_requests_chunk", "chunk_reads"]);
            let (_, [requests, chunk_reads]) = growth(counts, || at.run(0, &command.join(" "))).unwrap();
            assert!(chunk_reads >= u64::from(READS) * 9 / 10, "only {chunk_reads} reads have reached a host");
            requests as f64 / f64::from(READS)
        });
        if can_count_locks {
            let count = || per(READS, at.count_locks(0, &command).unwrap());
            assert_at_most(PER_READ, &format!("the locks of a read by {mode}"), count);
        }
    }
}
