//! Listings and reads.

use super::*;
use forebay_s3_server::{PAGE, error};

#[tokio::test]
async fn odd_keys_and_markers_are_listed_as_they_are() {
    let mock = Mock::start(1);
    let names = ["set/", "set/ a ", "set//b", "set/Icon\r", "set/empty/", "set/good", "set/logs/./a", "set/x&y"];
    names.iter().chain(&["set", "settle"]).for_each(|key| mock.put(key, "x"));
    let tier = open(&mock);
    let found = list(&tier, "set").await.unwrap();
    assert_eq!(found.iter().map(|object| object.key.as_str()).collect::<Vec<_>>(), names);
    let odd = found.iter().filter(|object| tier.check_readable(object).is_err()).map(|object| object.key.as_str());
    assert_eq!(odd.collect::<Vec<_>>(), ["set//b", "set/Icon\r", "set/logs/./a"]);
    assert_eq!(mock.count(|_| true), 1, "a listing needs no request for each object");
}

#[tokio::test]
async fn a_listing_is_complete_or_an_error() {
    let mock = Mock::start(1);
    let count = 2 * PAGE + 3;
    (0..count).for_each(|n| mock.put(&format!("set/{n:02}"), "x"));
    let tier = open(&mock);
    for honours_start in [true, false] {
        mock.quirk(move |mut request, bucket| {
            request.query.retain(|name, _| honours_start || name != "start-after");
            let mut response = bucket.answer(&request);
            response.body = String::from_utf8(response.body).unwrap().replace("ContinuationToken", "Marker").into();
            response
        });
        match list(&tier, "set").await {
            Ok(found) => assert!(honours_start && found.len() == count, "{}", found.len()),
            Err(error) => assert!(!honours_start && error.to_string().contains("ends early"), "{error}"),
        }
    }
    let mut cuts = 2;
    mock.quirk(move |request, bucket| {
        let mut response = bucket.answer(&request);
        if request.query.contains_key("continuation-token") && cuts > 0 {
            cuts -= 1;
            response.body.truncate(response.body.len() / 2);
        }
        response
    });
    assert_eq!(list(&tier, "set").await.unwrap().len(), count);
    assert_eq!(mock.count(|_| true), 5, "only the page that was cut is fetched again");
}

#[tokio::test]
async fn etags_match_however_they_are_quoted() {
    let mock = Mock::start(1);
    mock.put("k", "data");
    let tier = open(&mock);
    let object = list(&tier, "").await.unwrap().remove(0);
    for form in ["e1", "W/\"e1\""] {
        mock.quirk(move |request, bucket| {
            let mut response = bucket.answer(&request);
            response.headers.insert("etag".into(), form.into());
            response.headers.insert("content-disposition".into(), "attachment; filename=café".into());
            response
        });
        assert_eq!(read(&tier, &object).await.unwrap(), "data");
        assert_eq!(tier.head("k").await.unwrap().etag, object.etag);
    }
    mock.quirk(|request, bucket| bucket.answer(&request));
    assert_eq!(tier.get_range("k", "e1", ByteRange::new(1, 2)).await.unwrap(), "at");
    mock.put("k", "x");
    for range in [ByteRange::new(0, 1), ByteRange::new(2, 2)] {
        assert!(matches!(tier.get_range("k", &object.etag, range).await, Err(TierError::Changed { .. })));
    }
}

#[tokio::test]
async fn a_store_that_ignores_ranges_never_returns_the_wrong_bytes() {
    let mock = Mock::start(1);
    mock.put("k", "data");
    mock.quirk(|mut request, bucket| {
        request.headers.remove("range");
        bucket.answer(&request)
    });
    let tier = open(&mock);
    assert_eq!(tier.get_range("k", "e1", ByteRange::new(0, 4)).await.unwrap(), "data");
    let error = tier.get_range("k", "e1", ByteRange::new(1, 2)).await.unwrap_err();
    assert!(!error.is_transient() && error.to_string().contains("range requests"), "{error}");
}

#[tokio::test]
async fn archived_objects_are_named_until_they_are_restored() {
    let mock = Mock::start(1);
    for (key, class) in [("deep", "DEEP_ARCHIVE"), ("glacier", "GLACIER"), ("restored", "GLACIER")] {
        mock.state().bucket.put(key, b"data", &[("x-amz-storage-class".into(), class.into())].into());
    }
    let restore = ("x-amz-restore".to_owned(), "ongoing-request=\"false\"".to_owned());
    mock.state().bucket.objects.get_mut("restored").unwrap().headers.extend([restore]);
    let tier = open(&mock);
    let found = list(&tier, "").await.unwrap();
    assert_eq!(found.iter().map(|object| object.archived).collect::<Vec<_>>(), [true, true, false]);
    let archived = TierError::Archived { url: "s3://b/deep".into() };
    assert_eq!(tier.check_readable(&found[0]), Err(archived.clone()));
    assert_eq!(read(&tier, &found[0]).await, Err(archived));
    assert!(tier.head("glacier").await.unwrap().archived && !tier.head("restored").await.unwrap().archived);
}

#[tokio::test]
async fn a_missing_key_is_recognized_under_a_prefix_policy() {
    let mock = Mock::start(1);
    mock.put("mine/secret", "x");
    mock.quirk(|request, bucket| match request.query.get("prefix") {
        Some(prefix) if prefix.starts_with("mine/") => bucket.answer(&request),
        None if request.method == "PUT" => bucket.answer(&request),
        _ => error(403, "AccessDenied", "by policy"),
    });
    let tier = open(&mock);
    assert!(matches!(tier.head("mine/sec").await, Err(TierError::Missing { .. })));
    assert!(matches!(tier.head("mine/secret").await, Err(TierError::Forbidden { .. })));
    assert!(tier.head("other").await.unwrap_err().to_string().contains("AccessDenied: by policy"));
    create(&tier, "mine/new", 5).await.unwrap();
}

#[tokio::test]
async fn permanent_errors_are_final_and_named_by_every_operation() {
    let mock = Mock::start(1);
    let tier = open(&mock);
    for (status, code) in [(400, "AuthorizationHeaderMalformed"), (301, "PermanentRedirect"), (400, "ExpiredToken")] {
        mock.quirk(move |_, _| error(status, code, "refused"));
        let errors = [
            list(&tier, "").await.unwrap_err(),
            tier.head("k").await.unwrap_err(),
            tier.get_range("k", "e", ByteRange::new(0, 1)).await.unwrap_err(),
            create(&tier, "k", 1).await.unwrap_err(),
            tier.try_credentials("results").await.unwrap_err(),
            tier.delete(vec!["k".into()]).await.unwrap_err(),
        ];
        for error in errors {
            assert!(!error.is_transient() && error.to_string().contains(code), "{error}");
        }
    }
}

#[tokio::test]
async fn requests_avoid_an_endpoint_until_it_is_healthy_again() {
    let mock = Mock::start(2);
    mock.put("k", "data");
    let mut settings = settings(&mock);
    settings.endpoints[0].weight = 3;
    let tier = Tier::open_with("s3://b", &settings, None).unwrap();
    let heads_at = async |endpoint: usize| {
        mock.state().requests.clear();
        for _ in 0..20 {
            tier.head("k").await.unwrap();
        }
        mock.count(|request| request.endpoint == endpoint && request.method == "HEAD")
    };
    assert_eq!(heads_at(0).await, 15);
    mock.quirk(|request, bucket| if request.endpoint == 0 { error(502, "", "") } else { bucket.answer(&request) });
    assert_eq!(heads_at(0).await, 1);
    mock.quirk(|request, bucket| bucket.answer(&request));
    until("the endpoint is used again", async || heads_at(0).await > 0).await;
}

#[tokio::test]
async fn a_replaced_object_is_read_from_the_buckets_versions() {
    let mock = Mock::start(1);
    mock.put("a b", "old");
    let tier = open(&mock);
    let old = list(&tier, "").await.unwrap().remove(0);
    let kept = mock.state().bucket.objects["a b"].clone();
    mock.put("a b", "new");
    let earlier = || tier.get_earlier("a b", &old.etag, ByteRange::new(1, 2));
    assert_eq!(earlier().await.unwrap(), None, "this bucket keeps no versions");
    for honours_version in [true, false] {
        let (kept, etag) = (kept.clone(), old.etag.clone());
        mock.quirk(move |request, bucket| {
            let version = |key: &str, id: &str, etag: &str| {
                format!("<Version><Key>{key}</Key><VersionId>{id}</VersionId><ETag>{etag}</ETag></Version>")
            };
            let page = match request.query.get("version-id-marker") {
                None => {
                    version("a b", "2", "e9")
                        + "<NextKeyMarker>a b</NextKeyMarker><NextVersionIdMarker>2</NextVersionIdMarker>"
                }
                Some(_) => version("a bc", "7", &etag) + &version("a b", "1", &etag),
            };
            match request.query.get("versionId").map(String::as_str) {
                Some("1") if honours_version => {
                    let mut then = forebay_s3_server::Bucket::default();
                    then.objects.insert("a b".into(), kept.clone());
                    then.answer(&request)
                }
                None if request.query.contains_key("versions") => {
                    forebay_s3_server::ok(format!("<ListVersionsResult>{page}</ListVersionsResult>"))
                }
                _ => bucket.answer(&request),
            }
        });
        assert_eq!(earlier().await.unwrap(), honours_version.then(|| "ld".into()));
    }
}
