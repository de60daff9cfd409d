use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn finds_exactly_the_keys_that_are_prefixes(keys in prop::collection::btree_set("[a0./-]{1,4}", 0..40)) {
        let (mut clashes, mut released) = (Clashes::default(), Vec::new());
        for key in &keys {
            released.extend(std::iter::from_fn(|| clashes.release(key)));
            clashes.hold(key.clone(), key.clone());
        }
        released.extend(std::iter::from_fn(|| clashes.release("")));
        released.sort();
        let is_prefix = |key: &str| keys.iter().any(|other| other.starts_with(&format!("{key}/")));
        let expected: Vec<_> = keys.iter().map(|key| (key.clone(), is_prefix(key))).collect();
        prop_assert_eq!(released, expected);
    }
}
