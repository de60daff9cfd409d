use serde_json::json;

use super::*;

#[test]
fn every_difference_is_named() {
    let tree = |value| serde_json::from_value::<Tree>(value).unwrap();
    let expected = tree(json!({ "a": { "size": 1, "atime_ns": 1 }, "b": {} }));
    let found = tree(json!({ "a": { "size": 2, "atime_ns": 2, "target": "t" }, "c": {} }));
    assert!(differences(&expected, &expected, &[]).is_empty());
    assert_eq!(
        differences(&expected, &found, &["atime_ns"]),
        ["a: size was 1, and is 2", "a: target was null, and is \"t\"", "b is missing", "c is unexpected"]
    );
}
