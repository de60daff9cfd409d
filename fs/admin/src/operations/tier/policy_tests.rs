use super::*;

#[test]
fn paths_are_normalized_and_never_overlap() {
    let normal = |paths: &[&str]| normalize(&paths.iter().map(|path| (*path).to_owned()).collect::<Vec<_>>());
    assert_eq!(normal(&["a/b/", "/a-b", "//a/./", "/a", "/c/job"]).unwrap(), ["/a", "/a-b", "/c/job"]);
    assert!(normal(&["/a", "/"]).unwrap().is_empty());
    for refused in ["", "/a/../job", "/job/7", "./.forebay/datasets"] {
        assert!(normal(&[refused]).unwrap_err().contains(&format!("'{refused}'")));
    }
}

#[test]
fn watermarks_have_defaults_and_must_be_ordered() {
    let marks = |move_after, high, low| {
        let wanted = Set {
            fs: String::new(),
            move_after,
            warm_after: None,
            min_size: None,
            high,
            low,
            path: Vec::new(),
            tier: None,
        };
        watermarks(&wanted).map(|marks| marks.map(|marks| (marks.high_percent, marks.low_percent)))
    };
    assert_eq!([marks(None, 90, None), marks(None, 5, None)], [Ok(Some((90, 80))), Ok(Some((5, 0)))]);
    assert_eq!(marks(Some(1), NEVER, None), Ok(None));
    let refused =
        [marks(None, 80, Some(80)), marks(None, 0, None), marks(None, NEVER, None), marks(Some(1), NEVER, Some(1))];
    assert!(refused.iter().all(Result::is_err), "{refused:?}");
    assert!(["100%", "-1", "0.9", "255", ""].iter().all(|text| high(text).is_err()) && age_s("0s").is_err());
}
