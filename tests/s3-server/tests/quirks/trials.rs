//! The trial of a store before it is attached.

use super::*;
use forebay_s3_server::{Bucket, Response, error, ok};

/// Returns the endpoints and features that do not work.
async fn lacking(mock: &Mock) -> Result<Vec<String>, TierError> {
    let report = Tier::try_out("s3://b/pre", &settings(mock), true).await?;
    let all = report.endpoints.into_iter().chain(report.features);
    Ok(all.filter(|trial| trial.problem.is_some()).map(|trial| trial.name).collect())
}

#[tokio::test]
async fn the_trial_reports_what_a_store_lacks_and_leaves_nothing() {
    let mock = Mock::start(1);
    assert_eq!(lacking(&mock).await.unwrap(), [""; 0]);
    for (denied, expected) in [
        (&["PUT", "POST", "DELETE"][..], &["write", "delete"][..]),
        (&["DELETE"], &["delete"]),
        (&["POST"], &["multipart"]),
        (&["GET", "HEAD"], &["list", "read"]),
    ] {
        mock.quirk(move |request, bucket| {
            let aborts = request.query.contains_key("uploadId");
            match denied.contains(&request.method.as_str()) && !aborts {
                true => error(403, "AccessDenied", ""),
                false => bucket.answer(&request),
            }
        });
        assert_eq!(lacking(&mock).await.unwrap(), expected);
    }
    mock.quirk(|mut request, bucket| {
        request.headers.retain(|name, _| name != "if-none-match" && !name.contains("-meta-"));
        bucket.answer(&request)
    });
    assert_eq!(lacking(&mock).await.unwrap(), ["conditional_write", "metadata"]);
    let state = mock.state();
    assert!(state.bucket.objects.is_empty() && state.bucket.uploads.is_empty());
}

#[tokio::test]
async fn an_unusable_store_fails_the_trial_with_its_cause() {
    let mock = Mock::start(1);
    for (status, code, expected) in [
        (403, "InvalidAccessKeyId", "credentials"),
        (400, "AuthorizationHeaderMalformed", "--region"),
        (404, "NoSuchBucket", "s3://b does not exist"),
        (503, "ServiceUnavailable", "cannot be reached"),
    ] {
        mock.quirk(move |_, _| error(status, code, ""));
        let error = lacking(&mock).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    mock.quirk(|_, _| ok("<!doctype html><html><body>Console</body></html>"));
    assert!(lacking(&mock).await.unwrap_err().to_string().contains("--endpoint"));
}

#[tokio::test]
async fn gateways_may_be_down_but_must_serve_one_store() {
    let mock = Mock::start(2);
    mock.quirk(|request, bucket| if request.endpoint == 0 { Response::default() } else { bucket.answer(&request) });
    assert_eq!(lacking(&mock).await.unwrap(), [mock.endpoints[0].as_str()]);
    let mut other = Bucket::default();
    mock.quirk(
        move |request, bucket| if request.endpoint == 0 { bucket.answer(&request) } else { other.answer(&request) },
    );
    assert!(lacking(&mock).await.unwrap_err().to_string().contains("gateways of one store"));
}

#[tokio::test]
async fn the_trial_notices_that_a_bucket_keeps_old_versions() {
    let mock = Mock::start(1);
    for (id, expected) in [("null", &[][..]), ("3HL4kqtJ", &["freeing_space"][..])] {
        mock.quirk(move |request, bucket| {
            let mut response = bucket.answer(&request);
            response.headers.insert("x-amz-version-id".into(), id.into());
            response
        });
        assert_eq!(lacking(&mock).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_requester_pays_bucket_works_only_if_its_charges_are_accepted() {
    let mock = Mock::start(1);
    mock.quirk(|request, bucket| {
        let is_signed = request.header("authorization").contains("x-amz-request-payer");
        match is_signed && request.header("x-amz-request-payer") == "requester" {
            true => bucket.answer(&request),
            false => error(403, "AccessDenied", ""),
        }
    });
    let report = Tier::try_out("s3://b", &settings(&mock), true).await.unwrap();
    assert!(report.features[0].problem.as_ref().unwrap().contains("--requester-pays"), "{report:?}");
    let paying = StoreSettings { account: forebay_wire::store::REQUESTER.into(), ..settings(&mock) };
    let report = Tier::try_out("s3://b", &paying, true).await.unwrap();
    assert!(report.features.iter().all(|feature| feature.problem.is_none()), "{report:?}");
}
