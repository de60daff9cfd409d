use super::*;

#[test]
fn endpoints_are_normalized_and_weighted() {
    let found = parse_endpoints(" HTTP://One:9000/ ,weight=3, https://two/gateway/,").unwrap();
    let found: Vec<_> = found.iter().map(|endpoint| (endpoint.url.as_str(), endpoint.weight)).collect();
    assert_eq!(found, [("http://one:9000", 3), ("https://two/gateway", 1)]);
    assert_eq!(parse_endpoints(""), Ok(Vec::new()));
}

#[test]
fn malformed_endpoints_are_refused_with_a_remedy() {
    for (text, expected) in [
        ("127.0.0.1:9000", "write https://127.0.0.1:9000"),
        ("s3.example.org", "has no scheme"),
        ("s3://bucket", "not of the form"),
        ("http://", "not a URL"),
        ("http://one:99999", "not a URL"),
        ("http://one/a b", "not of the form"),
        ("http://one http://two", "not a URL"),
        ("http://me:hush@one", "no user name"),
        ("https://one/?sig=hush", "no user name"),
        ("http://one,weight=0", "from 1 to 1000"),
        ("http://one,http://one/", "given twice"),
    ] {
        let error = parse_endpoints(text).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hush"), "{text}: {error}");
    }
}

#[test]
fn settings_that_cannot_work_are_refused_at_once() {
    let keys = |access_key: &str| StoreAuth::Keys {
        access_key: Secret(access_key.into()),
        secret_key: Secret("hush".into()),
        session_token: Secret::default(),
    };
    let endpoints = |url: &str| vec![Endpoint { url: url.into(), weight: 1 }];
    let local = StoreSettings { endpoints: endpoints("http://127.0.0.1:1"), ..StoreSettings::default() };
    let short_key = Encryption::CustomerKey(Secret("aHVzaA==".into()));
    for (url, settings, expected) in [
        ("s3://my bucket", local.clone(), "no valid bucket"),
        ("s3://b", StoreSettings { endpoints: endpoints("127.0.0.1:1"), ..local.clone() }, "no scheme"),
        ("s3://b", StoreSettings { region: "eu west".into(), ..local.clone() }, "--region"),
        ("s3://b", StoreSettings { auth: keys("line\nbreak"), ..local.clone() }, "a credential has"),
        ("s3://b", StoreSettings { virtual_host: true, ..local.clone() }, "a host name"),
        ("s3://b", StoreSettings { ca_pem: "text".into(), ..local.clone() }, "no certificate"),
        ("s3://b", StoreSettings { encryption: short_key, ..local.clone() }, "32 bytes"),
        ("gs://b", StoreSettings { auth: keys("id"), ..local.clone() }, "another kind of store"),
        ("gs://b", StoreSettings { checksum: true, ..local.clone() }, "s3:// only"),
        ("s3://b--usw2-az1--x-s3/p", local.clone(), "S3 Express"),
        ("az://c", local.clone(), "--account"),
    ] {
        let error = check_settings(url, &settings).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hush"), "{url}: {error}");
    }
}
