use super::*;
use crate::host::Context;
use crate::task::tests::Fake;

const ASKED: UserOptions = UserOptions { spec: None, strict: false, bypass: true };

fn args(words: &[&str]) -> PluginArgs {
    PluginArgs::parse(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>())
}

fn task(env: &[(&str, &str)]) -> Fake {
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Fake { env, ..Fake::new(Context::Remote) }
}

#[test]
fn option_or_site_enables_library_unless_switched_off() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let library = file.path().to_str().unwrap();
    for (site, option, switch, loaded) in [
        ("bypass=off", false, "1", false),
        ("bypass=off", true, "", true),
        ("bypass=on", false, "", true),
        ("bypass=on", false, "0", false),
        ("bypass=off", true, "0", false),
    ] {
        let mut host = task(&[(SWITCH, switch)]);
        prepare(
            &mut host,
            &args(&[site, &format!("bypass_library={library}")]),
            &UserOptions { bypass: option, ..ASKED },
        );
        assert_eq!(host.getenv(PRELOAD).as_deref(), loaded.then_some(library), "{site} {option} {switch}");
        assert!(host.told.is_empty(), "{:?}", host.told);
    }
}

#[test]
fn library_is_appended_once_and_order_is_kept() {
    assert_eq!(edit("", "/b.so", true).as_deref(), Some("/b.so"));
    assert_eq!(edit("/z.so /a.so:", "/b.so", true).as_deref(), Some("/z.so:/a.so:/b.so"));
    assert_eq!(edit("/b.so.1", "/b.so", true).as_deref(), Some("/b.so.1:/b.so"));
    assert_eq!(edit("/b.so /a.so", "/b.so", true), None);
    assert_eq!(edit("/b.so /a.so", "/b.so", false).as_deref(), Some("/a.so"));
    assert_eq!(edit("/a.so", "/b.so", false), None);
}

#[test]
fn missing_library_is_reported_once_and_removed() {
    let site = args(&["bypass_library=/nonexistent/b.so"]);
    let mut host = task(&[(PRELOAD, "/a.so:/nonexistent/b.so")]);
    // The second call is a later step, with the environment of the first.
    prepare(&mut host, &site, &ASKED);
    prepare(&mut host, &site, &ASKED);
    assert_eq!(host.env[PRELOAD], "/a.so");
    assert_eq!(host.told.len(), 1);
    assert!(host.told[0].contains("node n1: /nonexistent/b.so is missing"), "{:?}", host.told);
    for mut silent in [Fake { task: 1, ..task(&[]) }, task(&[(SWITCH, "0")]), task(&[(SWITCH, "Off")])] {
        prepare(&mut silent, &site, &ASKED);
        assert!(silent.told.is_empty() && !silent.env.contains_key(PRELOAD));
    }
}

#[test]
fn other_obstacles_are_reported() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let site = format!("bypass_library={}", file.path().display());
    for (mut host, site, cause) in [
        (task(&[]), args(&[]), "names no bypass_library"),
        (Fake { sets: Err(3001), ..task(&[]) }, args(&[&site]), "error 3001"),
        (task(&[(PRELOAD, "/caf\u{fffd}.so")]), args(&[&site]), "not UTF-8"),
    ] {
        prepare(&mut host, &site, &ASKED);
        assert!(host.told.len() == 1 && host.told[0].contains(cause), "{:?}", host.told);
    }
}
