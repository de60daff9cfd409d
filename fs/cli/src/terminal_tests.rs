use super::*;

#[test]
fn description_has_no_global_flags_and_no_secret() {
    let words = ["--key", "/k", "--hosts=a,b", "--json", "fs", "import", "f", "az://c/p?sig=SECRET", "my dir"];
    assert_eq!(describe(words.into_iter().map(str::to_owned)), "fs import f (hidden) \"my dir\"");
}
