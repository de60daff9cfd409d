//! Conditional writes, retries of parts, and abandoned uploads.

use std::sync::{Arc, Mutex};

use forebay_object::{PutOptions, UserMetadata};
use forebay_wire::store::Encryption;
use futures::stream::StreamExt;

use super::*;
use forebay_s3_server::{Request, Response, error};

fn is_part(request: &Request, number: &str) -> bool {
    request.query.get("partNumber").is_some_and(|part| part == number)
}

#[tokio::test]
async fn create_replaces_nothing_whatever_the_store_does_with_the_condition() {
    for refusal in [None, Some(501), Some(400)] {
        let mock = Mock::start(1);
        mock.put("old", "last month's");
        mock.quirk(move |mut request, bucket| match (request.headers.remove("if-none-match"), refusal) {
            (Some(_), Some(status)) => error(status, "NotImplemented", "If-None-Match"),
            _ => bucket.answer(&request),
        });
        let tier = open(&mock);
        for n in 0..40 {
            assert!(matches!(create(&tier, "old", 3).await, Err(TierError::Exists { .. })), "{refusal:?}");
            let written = create(&tier, &n.to_string(), 3).await.unwrap();
            assert_eq!(read(&tier, &written).await.unwrap(), pattern(3));
        }
        assert_eq!(mock.data("old"), b"last month's");
    }
}

#[tokio::test]
async fn a_store_that_enforces_the_condition_needs_no_lookups() {
    let mock = Mock::start(1);
    let tier = open(&mock);
    for n in 0..50 {
        create(&tier, &n.to_string(), 3).await.unwrap();
    }
    assert!(matches!(create(&tier, "0", 4).await, Err(TierError::Exists { .. })));
    assert_eq!(mock.count(|request| request.method == "HEAD"), 32);
}

#[tokio::test]
async fn a_write_whose_response_is_lost_recognizes_its_object() {
    let mock = Mock::start(1);
    let tier = open(&mock);
    for (len, method) in [(5, "PUT"), (LARGE, "POST")] {
        let mut lose = true;
        mock.quirk(move |request, bucket| {
            let response = bucket.answer(&request);
            let is_last = request.method == method && !request.query.contains_key("uploads");
            if is_last && std::mem::take(&mut lose) { Response::default() } else { response }
        });
        let written = create(&tier, method, len).await.unwrap();
        assert!(read(&tier, &written).await.unwrap() == pattern(len));
    }
    mock.quirk(|request, bucket| {
        if request.method == "PUT" && !bucket.objects.contains_key("raced") {
            bucket.put("raced", b"other", &request.headers);
            return Response::default();
        }
        bucket.answer(&request)
    });
    assert!(matches!(create(&tier, "raced", 5).await, Err(TierError::Exists { .. })));
}

async fn overwrite(tier: &Tier, text: &'static str) {
    tier.put("k", stream::iter([Ok(text.into())]), None, PutMode::Overwrite, None).await.unwrap();
}

/// Plays a store that matches an ETag only without its quotes.
fn with_bare_etags(mut request: Request) -> Request {
    request.headers.entry("if-match".into()).and_modify(|etag| *etag = format!("\"{etag}\""));
    request
}

#[tokio::test]
async fn a_write_that_a_stalled_gateway_carries_out_late_replaces_nothing() {
    let unchanged: fn(Request) -> Request = |request| request;
    for (url, translate) in [("s3://b", unchanged), ("s3://b", with_bare_etags), ("gs://b", unchanged)] {
        for exists in [false, true] {
            let (mock, stalled) = (Mock::start(1), Arc::new(Mutex::new(Vec::new())));
            if exists {
                mock.put("k", "oldest");
            }
            // Each write arrives twice: the first time it gets no response, and stays in the gateway.
            let (queue, mut stalls) = (stalled.clone(), false);
            mock.quirk(move |request, bucket| {
                stalls ^= request.method == "PUT";
                if stalls && request.method == "PUT" {
                    queue.lock().unwrap().push(translate(request));
                    return Response::default();
                }
                bucket.answer(&translate(request))
            });
            let tier = Tier::open_with(url, &StoreSettings { auth: StoreAuth::Anonymous, ..settings(&mock) }, None);
            let tier = tier.unwrap();
            overwrite(&tier, "older").await;
            let late = std::mem::take(&mut *stalled.lock().unwrap());
            overwrite(&tier, "newer").await;
            assert!(!late.is_empty());
            for request in late {
                assert_eq!(mock.state().bucket.answer(&request).status, 412, "{url}");
            }
            assert_eq!(mock.data("k"), b"newer", "{url}");
        }
    }
}

#[tokio::test]
async fn an_overwrite_works_on_a_store_that_refuses_its_condition_or_its_lookup() {
    for (method, status) in [("PUT", 400), ("PUT", 412), ("PUT", 501), ("HEAD", 403)] {
        let mock = Mock::start(1);
        mock.quirk(move |request, bucket| {
            let is_conditional = ["if-match", "if-none-match"].iter().any(|name| request.headers.contains_key(*name));
            match request.method == method && (is_conditional || method == "HEAD") {
                true => error(status, "Refused", ""),
                false => bucket.answer(&request),
            }
        });
        let tier = open(&mock);
        for text in ["first", "second", "third"] {
            overwrite(&tier, text).await;
            assert_eq!(mock.data("k"), text.as_bytes(), "{status}");
        }
        assert!(mock.count(|request| request.method == "PUT") <= 5, "the refusal is remembered");
    }
}

#[tokio::test]
async fn an_overwrite_replaces_an_object_that_was_written_after_its_lookup() {
    let (mock, mut races) = (Mock::start(1), 2);
    mock.quirk(move |request, bucket| {
        if request.method == "PUT" && races > 0 {
            races -= 1;
            bucket.put("k", b"other", &request.headers);
        }
        bucket.answer(&request)
    });
    overwrite(&open(&mock), "mine").await;
    assert_eq!(mock.data("k"), b"mine");
    assert_eq!(mock.count(|request| request.headers.contains_key("if-match")), 2);
}

#[tokio::test]
async fn a_transient_error_repeats_only_its_part() {
    let mock = Mock::start(1);
    let late = error(200, "InternalError", "");
    let (mut parts, mut ends) = (vec![error(503, "SlowDown", ""), Response::default(), error(500, "", "")], vec![late]);
    parts.push(error(400, "RequestTimeout", ""));
    mock.quirk(move |request, bucket| {
        let completes = request.method == "POST" && request.query.contains_key("uploadId");
        let failure = if is_part(&request, "2") { parts.pop() } else { ends.pop_if(|_| completes) };
        failure.unwrap_or_else(|| bucket.answer(&request))
    });
    create(&open(&mock), "k", LARGE).await.unwrap();
    assert!(mock.data("k") == pattern(LARGE));
    assert_eq!(["1", "2", "3"].map(|number| mock.count(|request| is_part(request, number))), [1, 5, 1]);
}

#[tokio::test]
async fn a_permanent_error_ends_and_aborts_the_upload() {
    let mock = Mock::start(1);
    mock.quirk(|request, bucket| match is_part(&request, "2") {
        true => error(400, "EntityTooLarge", "too large"),
        false => bucket.answer(&request),
    });
    let error = create(&open(&mock), "k", LARGE).await.unwrap_err();
    assert!(matches!(&error, TierError::Rejected { reason, .. } if reason.contains("EntityTooLarge")), "{error}");
    until("the upload is aborted", async || mock.state().bucket.uploads.is_empty()).await;
    assert_eq!(mock.count(|request| is_part(request, "2")), 1);
}

#[tokio::test]
async fn an_upload_survives_a_lost_gateway_and_a_new_key() {
    let mock = Mock::start(2);
    let (tier, rotated) = (open(&mock), StoreSettings { auth: keys("rotated", ""), ..settings(&mock) });
    let (handle, mut revoked) = (tier.clone(), false);
    mock.quirk(move |request, bucket| {
        if is_part(&request, "2") && !std::mem::replace(&mut revoked, true) {
            handle.reconfigure(&rotated).unwrap();
        }
        match (revoked, request.endpoint) {
            (true, 0) => Response::default(),
            (true, _) if !request.header("authorization").contains("=rotated/") => error(403, "InvalidAccessKeyId", ""),
            _ => bucket.answer(&request),
        }
    });
    create(&tier, "k", LARGE).await.unwrap();
    assert!(mock.data("k") == pattern(LARGE));
    assert_eq!(mock.count(|request| request.query.contains_key("uploads")), 1);
}

#[tokio::test]
async fn the_uploads_of_a_killed_process_are_aborted_and_no_others() {
    let (mock, directory) = (Mock::start(1), tempfile::tempdir().unwrap());
    let open = || Tier::open_with("s3://b", &settings(&mock), Some(directory.path().join("1"))).unwrap();
    let records = || std::fs::read_dir(directory.path().join("1")).unwrap().count();
    mock.state().bucket.uploads.insert("another program's".into(), Default::default());
    let tier = open();
    create(&tier, "done", LARGE).await.unwrap();
    assert_eq!(records(), 0);
    let stalled = stream::iter([Ok(pattern(9 << 20).into())]).chain(stream::pending());
    let mut upload = Box::pin(tier.put("stalled", stalled, Some(LARGE as u64), PutMode::Overwrite, None));
    tokio::select! {
        ended = &mut upload => panic!("{ended:?}"),
        () = until("a part has arrived", async || mock.count(|request| is_part(request, "1")) == 2) => {}
    }
    tier.abort_abandoned_uploads().await;
    assert_eq!((mock.state().bucket.uploads.len(), records()), (2, 1), "a running upload stays");
    // As after SIGKILL, no destructor runs.
    std::mem::forget(upload);
    open().abort_abandoned_uploads().await;
    assert_eq!(mock.state().bucket.uploads.keys().collect::<Vec<_>>(), ["another program's"]);
    assert_eq!(records(), 0);
}

#[tokio::test]
async fn encryption_and_checksum_headers_are_sent() {
    let mock = Mock::start(1);
    let key = "a".repeat(42) + "E=";
    for (encryption, name, value) in [
        (Encryption::StoreKey, "", "AES256"),
        (Encryption::Kms { key_id: String::new() }, "", "aws:kms"),
        (Encryption::Kms { key_id: "alias/cold".into() }, "-aws-kms-key-id", "alias/cold"),
        (Encryption::CustomerKey(Secret(key.clone())), "-customer-key", key.as_str()),
    ] {
        let (name, value) = (format!("x-amz-server-side-encryption{name}"), value.to_owned());
        let tier = Tier::open_with("s3://b", &StoreSettings { encryption, checksum: true, ..settings(&mock) }, None);
        mock.quirk(move |request, bucket| {
            let begins = request.method == "PUT" || request.query.contains_key("uploads");
            let reads = matches!(request.method.as_str(), "GET" | "HEAD");
            if (begins || (reads && name.ends_with("customer-key"))) && request.header(&name) != value {
                return error(403, "AccessDenied", "not encrypted");
            }
            if request.method == "PUT" && request.header("x-amz-checksum-sha256").is_empty() {
                return error(400, "InvalidRequest", "Object Lock needs a checksum");
            }
            bucket.answer(&request)
        });
        let tier = tier.unwrap();
        read(&tier, &create(&tier, "k", 5).await.unwrap()).await.unwrap();
        tier.try_credentials("").await.unwrap();
        tier.delete(vec!["k".into()]).await.unwrap();
    }
}

#[tokio::test]
async fn objects_come_back_through_the_xml_api_of_google() {
    let mock = Mock::start(1);
    let auth = StoreAuth::Anonymous;
    let tier = Tier::open_with("gs://b/pre", &StoreSettings { auth, ..settings(&mock) }, None).unwrap();
    let metadata = UserMetadata::from([("mode".to_owned(), "100755".to_owned())]);
    for (key, len) in [("d/large", LARGE), ("d/small", 5)] {
        let options = PutOptions { metadata: metadata.clone(), ..PutOptions::default() };
        tier.put_with(key, stream::iter([Ok(pattern(len).into())]), options).await.unwrap();
        assert!(matches!(create(&tier, key, len).await, Err(TierError::Exists { .. })));
        assert_eq!(tier.head(key).await.unwrap().metadata, metadata);
    }
    let found = list(&tier, "d").await.unwrap();
    assert!(
        read(&tier, &found[0]).await.unwrap() == pattern(LARGE) && read(&tier, &found[1]).await.unwrap() == pattern(5)
    );
    tier.delete(found.into_iter().map(|object| object.key).collect()).await.unwrap();
    assert!(mock.state().bucket.objects.is_empty());
}

/// Azure may reply to a copy before it is done. The target is empty meanwhile, and refuses every change.
#[tokio::test]
async fn a_pending_copy_on_azure_is_awaited_or_removed() {
    let mock = Mock::start(1);
    mock.put("old", "data");
    let settings = StoreSettings { account: "lab".into(), auth: StoreAuth::Anonymous, ..settings(&mock) };
    let tier = Tier::open_with("az://b", &settings, None).unwrap();
    let source = tier.head("old").await.unwrap();
    for (key, is_left_over, outcome) in [("a", false, "success"), ("b", false, "failed"), ("c", true, "aborted")] {
        let (mut status, mut looks) = (if is_left_over { "pending" } else { "" }, 0);
        mock.put(key, "");
        mock.quirk(move |request, bucket| match request.method.as_str() {
            _ if request.key() != key => bucket.answer(&request),
            "PUT" if request.header("x-ms-copy-action") == "abort" && request.query["copyid"] == "7" => {
                status = "aborted";
                forebay_s3_server::ok("")
            }
            "PUT" | "DELETE" if status == "pending" => forebay_s3_server::error(409, "PendingCopyOperation", ""),
            "PUT" => {
                status = "pending";
                forebay_s3_server::ok("")
            }
            _ => {
                looks += 1;
                if looks == 3 && !is_left_over {
                    status = outcome;
                    bucket.put(key, if outcome == "success" { &b"data"[..] } else { &[] }, &Default::default());
                }
                let mut response = bucket.answer(&request);
                response.headers.insert("x-ms-copy-status".into(), status.into());
                response.headers.insert("x-ms-copy-id".into(), "7".into());
                response
            }
        });
        let copied = tier.copy(("old", &source.etag), key, Default::default()).await;
        assert_eq!(copied.ok().map(|copy| copy.size_bytes), (outcome == "success").then_some(4), "{outcome}");
        assert_eq!(mock.state().bucket.objects.contains_key(key), outcome == "success");
    }
}
