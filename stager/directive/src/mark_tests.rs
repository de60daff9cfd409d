use super::*;

#[test]
fn forebay_s_part_is_found_anywhere_in_a_comment() {
    for (comment, before, ours, after) in [
        ("forebay: data ready", "", "forebay: data ready", ""),
        ("forebay: running | project=7 | x", "", "forebay: running", " | project=7 | x"),
        ("project=7 | forebay: it's late | x", "project=7 | ", "forebay: it's late", " | x"),
        ("see forebay: docs | forebay: running", "see forebay: docs | ", "forebay: running", ""),
        ("project=7;forebay: waiting for data;x=1", "project=7;", COMMENT_WAITING, ";x=1"),
        ("a forebay: waiting for data (held by its user) b", "a ", COMMENT_USER_HOLD, " b"),
        ("forebay:req in \"s3://b/\\\" | '\" as=x | y", "", "forebay:req in \"s3://b/\\\" | '\" as=x", " | y"),
    ] {
        assert_eq!(split_comment(comment), Some((before, ours, after)), "{comment}");
    }
    for comment in ["", "project=7", "noforebay: x"] {
        assert_eq!(split_comment(comment), None, "{comment}");
    }
}
