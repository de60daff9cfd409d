use super::*;

#[test]
fn only_a_committed_draft_replaces_the_file_and_none_is_left() {
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().join("site.toml");
    let found = || (fs::read_to_string(&target).unwrap(), target.metadata().unwrap().mode() & 0o777);
    Draft::new(&target, b"first").unwrap().like(&target, 0o664).unwrap().commit().unwrap();
    let [dropped, kept] = [b"second", b"third!"].map(|content| Draft::new(&target, content).unwrap());
    drop(dropped);
    assert_eq!(found(), ("first".into(), 0o664));
    kept.like(&target, 0o600).unwrap().commit().unwrap();
    assert_eq!(found(), ("third!".into(), 0o664));
    Draft::new(&target, b"secret").unwrap().commit().unwrap();
    assert_eq!(found(), ("secret".into(), 0o600));
    assert!(Draft::new(&folder.path().join("sub/"), b"").unwrap().commit().is_err());
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
}
