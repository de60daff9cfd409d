//! How many mutexes the client locks for a file: those of its own code, and those of its runtime.

use std::time::Duration;

use forebay_tests::mounted::counters::{LockCounts, can_count_locks};
use forebay_tests::wait::{self, Seen};
use forebay_tests::{ClusterSettings, Mounted};

const FILES: u32 = 400;
/// An idle machine counts 44. A busy one counts more, because the log then goes out in small batches.
const PER_CREATE: f64 = 50.0;
/// An idle machine counts 93. A third of them fetch the data and wake the runtime, which varies with the load.
const PER_SMALL_READ: f64 = 115.0;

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

/// On a busy machine, timers and repeated requests add to the count, so it gets several attempts.
fn assert_at_most(limit: f64, what: &str, mut count: impl FnMut() -> LockCounts) {
    wait::until(&format!("{what} takes at most {limit} locks"), Duration::from_secs(60), || {
        let LockCounts { total, by_function } = count();
        let each = total / f64::from(FILES);
        eprintln!("{what}: {each:.1} locks; for {FILES} files:\n{by_function}");
        assert!(each > 10.0, "the watchpoint misses locks");
        Ok(if each <= limit { Seen::Yes(()) } else { Seen::NotYet(each.to_string()) })
    })
    .unwrap();
}

#[test]
fn small_files_take_few_locks() {
    if !can_count_locks().unwrap() {
        return;
    }
    let (at, files) = (Mounted::start(1, &ClusterSettings::small()).unwrap(), FILES.to_string());
    at.run(0, &format!("python3 -c '{WORK}' put small {files} 102400; sync -f .")).unwrap();
    let count = |verb, top: &str, size| at.count_locks(0, &["python3", "-c", WORK, verb, top, &files, size]).unwrap();
    let mut round = 0;
    assert_at_most(PER_CREATE, "a create", || {
        round += 1;
        count("put", &format!("empty-{round}"), "0")
    });
    assert_at_most(PER_SMALL_READ, "the read of a small file", || {
        at.remount(0).unwrap();
        count("get", "small", "102400")
    });
}
