use forebay_wire::tier::TierError;

use super::*;
use crate::fs::{FsError, StagingDirection, problem_of};

#[test]
fn remedy_for_a_dataset_names_no_directive() {
    let remedy = |error| for_command(&problem_of(&FsError::Tier(error), StagingDirection::In)).remedy;
    assert_eq!(remedy(TierError::Missing { url: "s3://b/x".into() }), "create it, or correct the URL");
    assert_eq!(remedy(TierError::Invalid { reason: "r".into() }), "correct the URL");
}
