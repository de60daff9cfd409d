use super::*;

/// A change of a command-line argument must not change what a released route takes.
#[test]
fn routes_keep_their_fields() {
    let mut found = String::new();
    for route in ROUTES.iter().filter(|route| matches!(route.action, Action::Operation { .. })) {
        let shown = |field: &Field| {
            assert!(!field.about.is_empty(), "{} of {} has no description", field.name, route.path);
            let marks = ["!".repeat(field.is_required.into()), "$".repeat(field.is_operand.into())].concat();
            format!(" {}{marks}:{:?}", field.name, field.kind)
        };
        let fields: String = route.fields().map(shown).collect();
        if !fields.is_empty() {
            found += &format!("{:?} {}{fields}\n", route.method, route.path);
        }
    }
    let expected = Vec::from_iter(include_str!("fields.txt").lines().skip(1));
    let changed = Vec::from_iter(found.lines().filter(|line| !expected.contains(line)));
    assert!(changed.is_empty(), "fields.txt does not have these: {changed:#?}");
    assert_eq!(found.lines().count(), expected.len());
}
