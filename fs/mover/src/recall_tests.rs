use forebay_types::TierId;

use super::*;

#[test]
fn exchanges_after_a_write_leave_no_valid_origin_record() {
    let origin = Origin { tier: TierId(1), key: "k".into(), etag: "e".into(), size: 9, blake3: None, version: 10 };
    let tracker = OriginTracker::from(Some(origin));
    let exchanged = |version| lock(&tracker.0).as_mut().unwrap().exchanged(version, None);
    assert_eq!(tracker.next().unwrap().version, 11);
    exchanged(11);
    assert_eq!(tracker.next().unwrap().version, 12);
    // A write makes version 12.
    exchanged(13);
    assert!(tracker.next().unwrap().version < 14, "eviction would discard the write");
}
