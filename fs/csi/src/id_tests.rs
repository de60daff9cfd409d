use super::*;

#[test]
fn no_id_leaves_the_filesystem_and_no_name_leaves_its_directory() {
    let path = |id| VolumeId::parse(id).map(|id| id.path()).ok();
    assert_eq!([path("pvc-1"), path("/a//b/"), path("/")], ["volumes/pvc-1", "a/b", ""].map(|it| Some(it.into())));
    for id in ["", "..", ".trash", "a/b", "../a", "/a/../b", "/..", "/a/.", "/a\0", "a b"] {
        assert_eq!(path(id), None, "{id:?}");
    }
}
