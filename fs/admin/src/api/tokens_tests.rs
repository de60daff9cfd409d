use std::os::unix::fs::PermissionsExt;

use super::*;

#[test]
fn token_works_until_it_is_revoked_and_its_secret_is_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tokens");
    let tokens = Tokens::at(&path);
    let secret = tokens.create("ci", Role::Admin, None).unwrap();
    assert_eq!(tokens.find(&secret).unwrap().unwrap().role, Role::Admin);
    assert_eq!(tokens.find(&secret[1..]).unwrap(), None);
    let stored = std::fs::read_to_string(&path).unwrap();
    assert!(!stored.contains(&secret[4..]));
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0);
    std::fs::write(&path, format!("\u{feff}{}", stored.replace('\n', "\r\n"))).unwrap();
    assert!(tokens.find(&secret).unwrap().is_some());
    tokens.revoke("ci").unwrap();
    assert_eq!(tokens.find(&secret).unwrap(), None);
}

#[test]
fn bad_names_and_damaged_files_are_errors() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = Tokens::at(dir.path().join("tokens"));
    tokens.create("ci", Role::ReadOnly, None).unwrap();
    for name in ["ci", "", "a\nb", &"x".repeat(65)] {
        assert!(tokens.create(name, Role::Admin, None).unwrap_err().is::<TokenError>(), "{name}");
    }
    assert!(tokens.revoke("other").unwrap_err().is::<TokenError>());
    std::fs::write(dir.path().join("tokens"), "[{").unwrap();
    assert!(tokens.find("x").unwrap_err().to_string().contains("damaged"));
}
