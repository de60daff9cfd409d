//! Small writes far apart, so that one flush has many more extents than a commit can carry.

use std::time::Duration;

use forebay_tests::{ClusterSettings, Mounted, script};

/// Writes each file on the mount and on the local disk. `closed` is small enough for write-back after `close`.
const WRITE: &str = r#"
python3 - $M $T <<'PY'
import mmap, os, sys
for folder in sys.argv[1:]:
    os.mkdir(f"{folder}/d")
    for name, count, size, step in ("table", 20000, 64, 1024), ("flags", 10000, 1, 3), ("closed", 5000, 40, 100):
        file = os.open(f"{folder}/d/{name}", os.O_CREAT | os.O_WRONLY)
        for n in range(count):
            os.pwrite(file, bytes([1 + n % 255]) * size, n * step)
        if name != "closed":
            os.fsync(file)
        os.close(file)
    file = os.open(f"{folder}/d/mapped", os.O_CREAT | os.O_RDWR)
    os.ftruncate(file, 20 << 20)
    with mmap.mmap(file, 0) as mapped:
        for n in range(5120):
            mapped[n * 4096 + 7] = 1 + n % 255
        mapped.flush()
    os.close(file)
PY
remount"#;

fn every_record_is_stored(settings: &ClusterSettings) {
    let at = Mounted::start(2, settings).unwrap();
    for (node, text) in [(0, WRITE), (1, "diff -r $T/d $M/d; fb fsck demo")] {
        script::run(&at.cluster, at.client(node), text, Duration::from_secs(200)).unwrap_or_else(|it| panic!("{it}"));
    }
}

#[test]
fn scattered_records_are_stored() {
    every_record_is_stored(&ClusterSettings::small());
}

#[test]
fn scattered_records_are_stored_encrypted() {
    every_record_is_stored(&ClusterSettings { encrypt: true, ..ClusterSettings::small() });
}
