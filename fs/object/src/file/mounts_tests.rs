use super::*;

#[test]
fn a_bind_mount_leads_to_the_paths_in_wider_mounts() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    std::fs::create_dir_all(at("all/a b")).unwrap();
    std::fs::create_dir_all(at("unrelated/a b")).unwrap();
    // A symlink stands in for the mount.
    std::os::unix::fs::symlink("all/a b", at("bound")).unwrap();
    let top = dir.path().display();
    for (root, source) in [(r"/data/a\040b", "/dev/sda"), ("/", r"server:/data/a\040b")] {
        let mountinfo = format!(
            "1 0 0:7 /data {top}/all rw - fs x rw\n2 0 0:7 /other {top}/unrelated rw - fs x rw\n\
             3 0 0:7 {root} {top}/bound rw shared:1 - fs {source} rw\n"
        );
        assert_eq!(paths_in(&mountinfo, &at("bound/new")), [at("all/a b/new"), at("bound/new")].into());
        assert_eq!(paths_in(&mountinfo, &at("all/a b/new")), [at("all/a b/new")].into());
    }
}
