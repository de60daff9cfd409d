use futures::FutureExt;

use super::*;

const FILE: InodeId = InodeId(2);

#[test]
fn read_waits_for_earlier_overlapping_writes() {
    let writes = InflightRanges::default();
    let earlier = writes.begin(FILE, 10..20);
    for (ino, bytes) in [(FILE, 0..10), (FILE, 20..30), (InodeId(3), 10..20)] {
        assert!(writes.until_done(ino, bytes).now_or_never().is_some());
    }
    let mut read = Box::pin(writes.until_done(FILE, 19..30));
    assert!((&mut read).now_or_never().is_none());
    let later = writes.begin(FILE, 20..30);
    drop(earlier);
    assert!(read.now_or_never().is_some());
    assert_eq!(writes.0.lock(FILE)[&FILE].len(), 1);
    drop(later);
    assert!(!writes.has(FILE));
}
