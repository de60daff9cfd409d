use super::*;

#[test]
fn only_fixable_errors_are_user_faults() {
    let url = || "s3://org/x".to_owned();
    let missing = problem_of(&TierError::Missing { url: url() }.into(), StagingDirection::In);
    assert_eq!((missing.code.as_str(), missing.class), ("E-IN-404", FaultClass::User));
    assert!(missing.text.contains("s3://org/x"));
    let exists = problem_of(&TierError::Exists { url: url() }.into(), StagingDirection::Out);
    assert_eq!((exists.code.as_str(), exists.class), ("E-OUT-EXISTS", FaultClass::User));
    let down = problem_of(&TierError::Unavailable { url: url(), reason: "503".into() }.into(), StagingDirection::In);
    assert_eq!(down.class, FaultClass::Infra);
    let full = problem_of(&FsError::Namespace { path: "/job/1".into(), errno: Errno::NoSpace }, StagingDirection::In);
    assert_eq!((full.code.as_str(), full.class), ("E-INFRA-SPACE", FaultClass::Infra));
}

#[test]
fn hold_attribute_has_the_name_movers_expect() {
    assert_eq!(
        [Holder::Job(7), Holder::Jobs].map(Holder::attribute),
        ["trusted.forebay.hold.7", "trusted.forebay.hold.jobs"]
    );
}
