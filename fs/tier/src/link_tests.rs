use super::*;

const VIEW: InodeId = InodeId(1);

/// Resolves `work/results/link` in a view where that link has this target.
fn resolve(target: &str) -> Target {
    let lookup = |dir: u64, name: &[u8]| match (dir, name) {
        (1, b"work") => Entry::Directory(InodeId(2)),
        (2, b"results") => Entry::Directory(InodeId(3)),
        (2, b"run-3") => Entry::Directory(InodeId(4)),
        (2, b"deep") => Entry::Symlink(b"run-3/ckpt".to_vec()),
        (3, b"link") => Entry::Symlink(target.into()),
        (4, b"model") => Entry::File(InodeId(5)),
        (4, b"ckpt") => Entry::Directory(InodeId(6)),
        _ => Entry::Missing,
    };
    let mut resolver = Resolver::new(VIEW, "/mnt/forebay/job/7", Trail::new(), b"work/results/link");
    loop {
        match resolver.step() {
            Step::Lookup { dir, name } => resolver.found(lookup(dir.0, &name)),
            Step::Done(target) => return target,
        }
    }
}

#[test]
fn equivalent_paths_resolve_to_the_same_file() {
    let trail = [("work", 2), ("run-3", 4), ("model", 5)].map(|(name, ino)| (name.into(), InodeId(ino)));
    for target in [
        "../run-3/model",
        ".././/run-3/model",
        "../deep/../model",
        "/mnt/forebay/job/7/work/run-3/model",
        "/../mnt//forebay/job/7/work/run-3/model",
        "../../../7/work/run-3/model",
    ] {
        assert_eq!(resolve(target), Target::Inside(trail.to_vec()), "{target}");
    }
    assert_eq!(resolve("../.."), Target::Inside(Trail::new()));
}

#[test]
fn dangling_and_looping_links_lead_nowhere() {
    for target in ["none", "../run-3/model/x", "../run-3/model/../model"] {
        assert_eq!(resolve(target), Target::Missing, "{target}");
    }
    assert_eq!(resolve("link"), Target::Loop);
    assert_eq!(resolve("/mnt/forebay/job/7/work/results/link/x"), Target::Loop);
}

#[test]
fn outside_paths_are_distinguished_from_other_views() {
    for path in ["/", "/etc/hostname", "/mnt/forebay/alice/x", "/mnt/forebay-datasets/job/7/in/set", "/home/job/8/x"] {
        assert_eq!(resolve(path), Target::Outside(path.into()));
    }
    for path in ["/mnt/forebay/job/8/work/x", "/mnt/forebay/job/70", "/scratch/job/7/work/x"] {
        assert_eq!(resolve(path), Target::OtherScratch(path.into()));
    }
    assert_eq!(resolve("../../../8/work"), Target::OtherScratch("/mnt/forebay/job/8/work".into()));
}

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
