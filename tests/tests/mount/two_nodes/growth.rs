//! A mapping reads the last page of a file that another node has extended, while the kernel still has the old size.

use super::{Hand, start};

/// Newer kernels zero the page's bytes beyond their size before a write further on, and a store writes the whole page back.
#[test]
fn a_write_beyond_the_kernels_size_keeps_what_another_node_has_appended() {
    let at = start();
    let (mut one, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    for (name, offset) in [("same-page", 7_000), ("later-page", 15_000)] {
        other.does(&format!("open f {name} O_CREAT|O_RDWR"));
        other.does("fill f 0 5000 a");
        one.does(&format!("open f {name} O_RDWR"));
        one.does("map f 5000");
        other.does("fill f 5000 15000 b");
        assert_eq!(one.asks("peek f 4500 1"), "a");
        one.does(&format!("pwrite f {offset} b"));
        one.does("poke f 4999 c");
        one.does("msync f");
        let expected = format!("{}c{}", "a".repeat(4_999), "b".repeat(15_000));
        for hand in [&mut one, &mut other] {
            let found = hand.asks("pread f 0 30000");
            assert!(found == expected, "{name}: {} zeros in {} bytes", found.matches('\0').count(), found.len());
        }
    }
}
