use super::*;
use crate::compat::OLDEST_VERSION;

#[test]
fn a_refusal_names_the_feature_the_levels_and_the_remedy() {
    assert_eq!(Level::FOUR.require(Level::FOUR, "a policy"), Ok(()));
    assert_eq!(
        Level::ONE.require(Level::FOUR, "a policy").unwrap_err().to_string(),
        "a policy needs cluster level 4, and the cluster is at level 1: upgrade every host, then run 'forebay cluster \
         upgrade finish'"
    );
}

/// The table of requests, and [`Level::of_protocol`], know only these two releases.
#[test]
fn the_previous_release_is_one_level_and_one_protocol_version_behind() {
    assert_eq!((Level::SERVING.0 + 1, OLDEST_VERSION + 1), (Level::NEWEST.0, crate::VERSION));
    assert_eq!([OLDEST_VERSION, crate::VERSION].map(Level::of_protocol), [Level::SERVING, Level::NEWEST]);
}
