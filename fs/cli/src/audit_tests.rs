use super::*;

#[test]
fn only_commands_that_changed_something_are_recorded() {
    for (line, code, expected) in [
        ("fs quota set f --user 7 --hard-files 1", 0, Some(Category::Filesystem)),
        ("fs quota list f", 0, None),
        ("fs tier policy clear f", 0, Some(Category::Tier)),
        ("fs tier collect f", 0, Some(Category::Tier)),
        ("fs tier collect f --dry-run", 0, None),
        ("fsck f --repair", 1, Some(Category::Filesystem)),
        ("fsck f", 0, None),
        ("scrub", 0, Some(Category::Drive)),
        ("scrub --status", 0, None),
        ("scrub", 8, None),
        ("job cancel 7", 0, None),
        ("fs create f", 0, None),
        ("fs snapshot create f s", 0, None),
        ("fs snapshot upload f s --tier t", 0, Some(Category::Tier)),
    ] {
        let matches = crate::Arguments::command().try_get_matches_from(["forebay"].into_iter().chain(line.split(' ')));
        assert_eq!(change(&matches.unwrap(), code), expected, "{line}");
    }
}

#[test]
fn description_has_no_global_flags_and_no_secret() {
    let words = ["--key", "/k", "--hosts=a,b", "--json", "fs", "import", "f", "az://c/p?sig=SECRET", "my dir"];
    assert_eq!(describe(words.into_iter().map(str::to_owned)), "ran forebay fs import f (hidden) \"my dir\"");
}
