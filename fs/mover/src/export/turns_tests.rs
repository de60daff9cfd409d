use forebay_tier::progress::Outcome;

use super::*;

fn claim(url: &str, overwrites: bool, is_job_output: bool) -> ExportClaim {
    ExportClaim { url: url.to_owned(), overwrites, is_job_output }
}

#[test]
fn places_collide_if_one_contains_the_other() {
    let outer = claim("s3://bucket/out/", true, false);
    for (url, collides) in [
        ("s3://bucket/out/", true),
        ("s3://bucket/out", true),
        ("s3://bucket/out/run/file", true),
        ("s3://bucket/", true),
        ("s3://bucket/out2/", false),
        ("s3://bucket/ou", false),
        ("s3://bucket2/out/", false),
    ] {
        let other = claim(url, false, true);
        assert_eq!((collide(&outer, &other), collide(&other, &outer)), (collides, collides), "{url}");
    }
}

#[test]
fn two_job_outputs_or_two_exports_that_replace_nothing_do_not_collide() {
    assert!(!collide(&claim("file:///a/", true, true), &claim("file:///a/", true, true)));
    assert!(!collide(&claim("file:///a/", false, false), &claim("file:///a/", false, false)));
}

#[test]
fn a_claim_lasts_until_it_is_withdrawn_or_its_task_ends() {
    let (claims, place) = (Claims::default(), [claim("file:///a/", true, false), claim("file:///a/b", true, false)]);
    let (first, second) = (Arc::new(Task::new(0)), Arc::new(Task::new(0)));
    assert!(claims.add(&first, &place));
    assert!(!claims.add(&second, &place));
    claims.withdraw(&second, &place);
    assert!(claims.collide_with(&place[0]));
    claims.withdraw(&first, &place);
    assert!(claims.add(&second, &place));
    second.end(Outcome::Cancelled);
    assert!(!claims.collide_with(&place[0]));
}
