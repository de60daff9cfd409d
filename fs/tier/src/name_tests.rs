use proptest::prelude::*;

use super::*;

#[test]
fn invalid_keys_are_rejected_with_their_url() {
    for bad in ["", "a//b", "/a", "a/", "./a", "a/../b", "..", "a\0", &"x".repeat(256)] {
        let error = components(bad, "s3://b/k").unwrap_err();
        assert!(matches!(error, TierError::BadName { ref url, .. } if url == "s3://b/k"), "{bad:?}: {error}");
    }
    assert_eq!(components("a/%2F/…", "").unwrap(), ["a", "%2F", "…"]);
    assert_eq!(components(&"x".repeat(255), "").unwrap().len(), 1);
}

#[test]
fn below_takes_the_prefix_as_a_directory() {
    assert_eq!(below("a/b", "a/b/c"), Some("c"));
    assert_eq!(below("a/b/", "a/b/c/d"), Some("c/d"));
    assert_eq!(below("", "c"), Some("c"));
    assert_eq!(below("a/b", "a/bc"), None);
    assert_eq!(below("a/b", "a/b"), None);
    assert_eq!(below("", ".forebay-evicted/1/2"), None);
    assert_eq!(below("a", "a/b/.forebay-evicted/1/2"), None);
    assert!(within("a/b/", "a/b") && within("", "a") && !within("a/b", "a"));
    assert_eq!(with_parents("a/b/c").collect::<Vec<_>>(), ["a/b/c", "a/b", "a"]);
    assert_eq!(below("", ".forebay-evicted-by-me"), Some(".forebay-evicted-by-me"));
}

proptest! {
    #[test]
    fn key_round_trips_through_its_components(parts in prop::collection::vec("[a-z%. ]{1,8}", 1..6), prefix in "[a-z]{0,4}/?") {
        let relative = parts.join("/");
        let key = join(&prefix, &relative);
        prop_assert_eq!(below(&prefix, &key), Some(relative.as_str()));
        if let Ok(found) = components(&relative, "") {
            prop_assert_eq!(&found, &parts);
            prop_assert!(!found.iter().any(|part| matches!(*part, "." | "..")));
        }
        prop_assert_eq!(split(&key).1, parts.last().unwrap().as_str());
    }
}
