//! A program uses a file that another node has extended, while the kernel still has the old size.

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

/// Once a program knows that the file is longer, zeros after the old end are its own.
#[test]
fn zeros_that_a_program_stores_after_the_old_end_are_written() {
    let at = start();
    let (mut one, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    for (name, learn) in [("stat", "size stat"), ("write", "pwrite f 15000 b"), ("resize", "ftruncate f 20000")] {
        other.does(&format!("open f {name} O_CREAT|O_RDWR"));
        other.does("fill f 0 8000 a");
        one.does(&format!("open f {name} O_RDWR"));
        one.does("map f 8000");
        one.does("ftruncate f 5000");
        other.does("fill f 5000 15000 b");
        assert_eq!(one.asks("peek f 4500 1"), "a");
        assert_eq!(one.asks(learn), if name == "stat" { "20000" } else { "ok" });
        one.does("wipe f 5000 2");
        one.does("msync f");
        assert_eq!(other.asks("pread f 4999 4"), "a\0\0b", "{name}");
    }
}

#[test]
fn a_copy_goes_on_beyond_the_size_that_the_kernel_had() {
    let at = start();
    let (mut one, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    other.does("open f f O_CREAT|O_RDWR");
    // Large enough to be shared, because the kernel copies a small range through its pages.
    other.does("fill f 0 2000000 a");
    one.does("open f f O_RDONLY");
    one.does("open g g O_CREAT|O_RDWR");
    other.does("fill f 2000000 15000 b");
    while one.asks("copy f g").parse::<u64>().unwrap() > 0 {}
    let found = other.asks("size g");
    assert_eq!((found.as_str(), one.asks("pread g 1999999 2").as_str()), ("2015000", "ab"));
}
