use super::*;

#[test]
fn a_line_cannot_add_lines() {
    assert_eq!(join_lines(&["/a\nb".into(), "c".into()]), "/a\\nb\nc");
}
