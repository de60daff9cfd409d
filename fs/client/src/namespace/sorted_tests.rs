use super::*;

fn page(names: &str, ino: u64, is_last: bool) -> PartPage {
    let entry = |name: &str| SortedEntry {
        name: name.to_owned().into(),
        ino: InodeId(ino),
        kind: FileKind::Regular,
        attr: None,
        xattr: None,
    };
    (names.split_whitespace().map(entry).collect(), is_last)
}

fn merged(pages: Vec<PartPage>) -> (String, bool) {
    let (entries, is_last) = merge(pages);
    let shown: Vec<String> = entries.iter().map(|it| format!("{}{}", it.name.escape_ascii(), it.ino.0)).collect();
    (shown.join(" "), is_last)
}

#[test]
fn a_merge_ends_where_a_partition_may_have_more() {
    let pages = vec![page("a d f", 1, false), page("b e", 2, false), page("c x", 3, true), page("", 4, true)];
    assert_eq!(merged(pages), ("a1 b2 c3 d1 e2".into(), false));
    assert_eq!(merged(vec![page("b", 1, true), page("a z", 2, true)]), ("a2 b1 z2".into(), true));
}

#[test]
fn a_name_that_is_moving_is_listed_once_as_its_partition_has_it() {
    assert_eq!(merged(vec![page("a b", 1, true), page("b", 2, true)]), ("a1 b2".into(), true));
}
