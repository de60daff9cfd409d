use forebay_types::TierId;

use super::*;

const WRITE: Use = Use::Write(Conflict::Overwrite);

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn may(user: &str, groups: &[&str], uri: &str, wanted: Use) -> bool {
    let everybody = AccessRule {
        tier: "s3://b/site".into(),
        read: strings(&["public/", "users/%u", "projects/%g/"]),
        write: strings(&["users/%u/"]),
        ..AccessRule::default()
    };
    let curators = AccessRule {
        tier: "s3://b/site/".into(),
        users: strings(&["carol"]),
        groups: strings(&["curators"]),
        read: strings(&["/"]),
        write: strings(&["public/", "teams/%g/"]),
    };
    decide(&[everybody, curators], uri, &Names { user: user.into(), groups: strings(groups) }, wanted).is_ok()
}

#[test]
fn users_get_what_a_rule_grants_and_nothing_else() {
    for uri in ["public/x", "users/al", "users/al/x/", "projects/p2/d/"] {
        assert!(may("al", &["p1", "p2"], &format!("s3://b/site/{uri}"), Use::Read), "{uri}");
    }
    for uri in ["", "users/", "users/alice/", "projects/p3/", "publicity/", "users/al/../bob/", "/users/bob/"] {
        assert!(!may("al", &["p1", "p2"], &format!("s3://b/site/{uri}"), Use::Read), "{uri}");
    }
    assert!(may("al", &[], "s3://b/site/users/al/", WRITE) && !may("al", &[], "s3://b/site/public/x/", WRITE));
}

#[test]
fn a_rule_applies_to_its_users_and_groups() {
    assert!(may("carol", &[], "s3://b/site/public/x/", WRITE));
    assert!(may("dave", &["curators"], "s3://b/site/users/al/", Use::Read));
    assert!(may("dave", &["curators", "other"], "s3://b/site/teams/curators/", WRITE));
    assert!(!may("dave", &["curators", "other"], "s3://b/site/teams/other/", WRITE));
}

#[test]
fn a_place_above_the_rules_needs_all_of_them_and_one_beside_them_none() {
    assert!(!may("al", &[], "s3://b/", Use::Read) && !may("al", &[], "s3://b", WRITE));
    assert!(may("carol", &[], "s3://b/", Use::Read));
    assert!(may("al", &[], "s3://b/site2/x", WRITE) && may("al", &[], "file:///site/", Use::Read));
}

#[test]
fn nothing_is_written_beside_a_granted_directory() {
    let version = Use::Write(Conflict::Version);
    assert!(!may("al", &[], "s3://b/site/users/al", WRITE) && !may("al", &[], "s3://b/site/users/al/", version));
    assert!(may("al", &[], "s3://b/site/users/al/f", WRITE) && may("al", &[], "s3://b/site/users/al/r/", version));
}

#[test]
fn symlinks_are_followed_to_exactly_the_places_that_can_be_staged() {
    let rules =
        [AccessRule { tier: "file:///cold/site".into(), read: strings(&["users/%u"]), ..AccessRule::default() }];
    let names = Names { user: "al".into(), groups: Vec::new() };
    let places =
        [("site/users/al/x", true), ("site2/x", true), ("site/users/alice", false), ("site", false), ("", false)];
    for (path, is_allowed) in places {
        let uri = format!("file:///cold/{path}");
        let access = TierAccess { rules: rules.to_vec(), shared: Vec::new() };
        let scope = scope_of(&access, (&uri, &located(path)), &names);
        let found = (scope.allows(&uri), decide(&rules, &uri, &names, Use::Read).is_ok());
        assert_eq!(found, (is_allowed, is_allowed), "{uri}");
    }
}

fn located(prefix: &str) -> Located {
    Located { tier: TierId(1), prefix: prefix.trim_start_matches('/').into() }
}

fn al() -> Names {
    Names { user: "al".into(), groups: Vec::new() }
}

/// Judges a key of the tier `s3://b/t`. A symlink must be followed to exactly what can be staged.
fn reaches(access: &TierAccess, key: &str, wanted: Use) -> bool {
    let uri = format!("s3://b/t/{key}");
    let is_allowed = judge(access, (&uri, &located(key)), &al(), wanted).is_ok();
    if wanted == Use::Read && is_plain(key) {
        let scope = scope_of(access, ("s3://b/t/users/al/", &located("users/al/")), &al());
        assert_eq!(scope.allows(&uri), is_allowed, "a link to {uri}");
    }
    is_allowed
}

#[test]
fn without_rules_a_user_reaches_only_their_own_directory_of_an_object_store() {
    let (none, version) = (&TierAccess::default(), Use::Write(Conflict::Version));
    for wanted in [Use::Read, WRITE, version] {
        assert!(reaches(none, "users/al/r/", wanted) && reaches(none, "users/al/file", wanted));
        for key in ["", "x", "users/", "users/alice/r/", "users/al/../bob/r/", "/users/bob/r/", "x/users/al/r/"] {
            assert!(!reaches(none, key, wanted), "{key} {wanted:?}");
        }
    }
    assert!(reaches(none, "users/al/", WRITE));
    assert!(!reaches(none, "users/al", WRITE) && !reaches(none, "users/al/", version));
    let remedy = judge(none, ("az://c", &located("")), &al(), Use::Read).unwrap_err().remedy;
    assert!(remedy.contains("below az://c/users/al/") && remedy.ends_with(r#"[shared_tier."az://c"]"#), "{remedy}");
    assert!(judge(none, ("file:///cold/x/", &located("x/")), &al(), WRITE).is_ok());
}

#[test]
fn entries_hold_in_a_shared_tier_and_in_the_users_own_directory() {
    let closed = |tier: &str| vec![AccessRule { tier: tier.into(), ..AccessRule::default() }];
    let shared = TierAccess { rules: closed("s3://b/t/secret"), shared: strings(&["s3://b/t/"]) };
    assert!(reaches(&shared, "users/bob/", Use::Read) && reaches(&shared, "file", WRITE));
    assert!(!reaches(&shared, "secret/", Use::Read) && !reaches(&shared, "", Use::Read));
    let partly = TierAccess { rules: closed("s3://b/t/users"), shared: strings(&["s3://b/t/public/"]) };
    assert!(reaches(&partly, "public/x", Use::Read) && reaches(&partly, "public/x", WRITE));
    for key in ["users/al/", "other/", "public/../other/", ""] {
        assert!(!reaches(&partly, key, Use::Read), "{key}");
    }
}
