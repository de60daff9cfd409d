//! Coherence across a change of the shard's leader.

use super::{Hand, start};

/// The reply to a flush for another node's read ends the lease in the writer's client, while its kernel keeps the pages.
#[test]
fn a_writer_sees_changes_after_its_file_was_read_and_the_leader_has_changed() {
    let mut at = start();
    let (mut one, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    // Closed and seen by the other node, so that no delegation covers it.
    one.does("open f f O_CREAT|O_RDWR");
    one.does("fill f 0 4096 a");
    one.does("close f");
    other.does("open f f O_RDWR");
    one.does("open f f O_RDWR");
    one.does("map f 4096");
    one.does("fill f 0 4096 b");
    assert_eq!(one.asks("peek f 0 4"), "bbbb");
    assert_eq!(other.asks("pread f 0 4"), "bbbb");
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    other.does("pwrite f 0 cc");
    assert_eq!([one.asks("peek f 0 4"), one.asks("pread f 0 4")], ["ccbb", "ccbb"]);
}
