use super::*;

#[test]
fn link_text_is_followed_and_written_lexically() {
    assert_eq!(lexical("a/b/l", "../c/./d").as_deref(), Some("a/c/d"));
    assert_eq!([lexical("a/l", "../../a/x"), lexical("l", "/a")], [None, None]);
    for (path, to, text) in [("a/b/l", "a/c/d", "../c/d"), ("l", "x", "x"), ("a/l", "a", "."), ("a/l", "", "..")] {
        assert_eq!((relative(path, to).as_str(), lexical(path, text).as_deref()), (text, Some(to)));
    }
}

#[test]
fn only_links_that_need_the_scratch_are_rewritten() {
    let links = HashSet::from(["bin/python3", "bin/python"]);
    let text = |target: &str, to: Option<&str>| {
        let link = SymlinkEntry { path: "bin/python".into(), target: target.into(), resolves_to: to.map(Into::into) };
        portable_target(&link, &links)
    };
    assert_eq!(text("./real", Some("bin/real")), "./real");
    assert_eq!(text("python3", Some("bin/real")), "python3");
    assert_eq!(text("/mnt/forebay/job/7/work/env/lib/x", Some("lib/x")), "../lib/x");
    assert_eq!(text("../../env/bin/real", Some("bin/real")), "real");
    assert_eq!(text("/usr/bin/python3", None), "/usr/bin/python3");
}
