use proptest::prelude::*;

use super::*;
use crate::Directives;

#[test]
fn lists_are_read_as_people_type_them() {
    for (text, expected) in [
        ("*.jpg,*.png", &["*.jpg", "*.png"][..]),
        ("*.jpg, *.png, ", &["*.jpg", "*.png"]),
        ("*.{jpg,png}", &["*.jpg", "*.png"]),
        ("*.{jpg, png},a b", &["*.jpg", "*.png", "a b"]),
        ("{train,val}/*.{a,b{,.gz}}", &["train/*.a", "train/*.b", "train/*.b.gz", "val/*.a", "val/*.b", "val/*.b.gz"]),
        ("\u{201C}*.jpg,*.png\u{201D}", &["*.jpg", "*.png"]),
        ("./train/*,./*.txt", &["/train/*", "/*.txt"]),
        ("{uuid}.bin,a{b,c", &["{uuid}.bin", "a{b", "c"]),
        ("[a,b]x,[{]a,b}", &["[a,b]x", "[{]a", "b}"]),
        (" ", &[" "]),
    ] {
        assert_eq!(parse(text), expected, "{text}");
    }
}

#[test]
fn typed_patterns_select_the_files_that_were_meant() {
    let files = ["train/a.jpg", "train/b.png", "notes.txt", "old/train/c.txt"];
    for patterns in ["\"*.jpg, *.png\"", "*.{jpg,png}", "\u{201C}*.jpg,*.png\u{201D}", "./train/*", "train/"] {
        let directives = Directives::parse("", &format!("in s3://b/set/ include={patterns}")).unwrap();
        let selected: Vec<&str> = files.into_iter().filter(|file| directives.inputs[0].selects(file)).collect();
        assert_eq!(selected, files[..2], "{patterns}");
    }
}

#[test]
fn expansion_is_bounded() {
    assert_eq!(parse(&"{a,b}".repeat(200)).len(), MAX_PATTERNS);
    for unexpanded in ["{a,b}".repeat(10_000), "{ , }".repeat(200), "{".repeat(5_000)] {
        assert_eq!(parse(&unexpanded), [unexpanded]);
    }
}

proptest! {
    #[test]
    fn no_list_becomes_empty(text in "[a{},\\[\\] é./]{1,24}") {
        let patterns = parse(&text);
        prop_assert!(!patterns.is_empty() && patterns.iter().all(|pattern| !pattern.is_empty()));
    }
}
