use std::os::unix::fs::symlink;

use super::*;

/// The site's configuration may name a symlink to the mountpoint.
#[test]
fn links_lead_to_the_mountpoint() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().canonicalize().unwrap();
    std::fs::create_dir_all(root.join("data/forebay")).unwrap();
    symlink("data", root.join("short")).unwrap();
    symlink("short/forebay", root.join("scratch")).unwrap();
    for path in ["scratch", "short/forebay", "data/forebay", "data/../short/forebay/"] {
        assert_eq!(real_path(&root.join(path)), root.join("data/forebay"), "{path}");
    }
    symlink("round", root.join("round")).unwrap();
    assert_eq!(real_path(&root.join("round")), root.join("round"));
    assert_eq!(real_path(Path::new("/")), Path::new("/"));
}
