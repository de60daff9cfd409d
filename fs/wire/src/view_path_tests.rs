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
