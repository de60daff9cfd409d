use super::*;

fn place(path: &str) -> Option<Place> {
    path.split('/').try_fold(Place::Root, |place, name| place.child(name.as_bytes()))
}

#[test]
fn only_the_way_to_inputs_is_visible() {
    assert_eq!(place("job/47/in/set"), Some(Place::Input));
    assert_eq!(place(".forebay/datasets"), Some(Place::Datasets));
    for hidden in ["home", "job/47/work", "job/47/.forebay", "job/47/in/set/x", ".forebay/datasets/not-frozen"] {
        assert_eq!(place(hidden), None, "{hidden}");
    }
}

#[test]
fn a_place_is_kept_until_the_kernel_forgets_every_lookup() {
    let (mut places, ino) = (Places::default(), InodeId(4096));
    let node = places.looked_up(NodeId::ROOT, b"a", ino, Place::View);
    assert_eq!(places.looked_up(NodeId::ROOT, b"a", ino, Place::View), node);
    assert_ne!(places.looked_up(NodeId::ROOT, b"b", ino, Place::View), node, "a directory has one name per node");
    places.forget(node, 1);
    assert_eq!(places.of(node), (ino, Some(Place::View)));
    places.forget(node, 1);
    assert_eq!((places.of(node).1, places.of(NodeId::ROOT).1), (None, Some(Place::Root)));
}
