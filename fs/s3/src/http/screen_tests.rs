use super::*;

const PRESIGNED: &str = "/b/k?X-Amz-Signature=1&X-Amz-SignedHeaders=host&X-Amz-Expires=604800";

fn verdict(method: Method, uri: &str, headers: &[(&'static str, &str)]) -> String {
    let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
    check(&method, &uri.parse().unwrap(), &headers).map_or_else(|error| error.code().as_str().into(), |()| "ok".into())
}

fn with_signed(name: &'static str, value: &str) -> String {
    let authorization = format!("AWS4-HMAC-SHA256 Credential=k/d, SignedHeaders=host;{name}, Signature=1");
    verdict(Method::PUT, "/b/k", &[("authorization", &authorization), (name, value)])
}

#[test]
fn weak_signatures_are_refused() {
    assert_eq!(verdict(Method::PUT, PRESIGNED, &[("x-amz-content-sha256", "UNSIGNED-PAYLOAD")]), "ok");
    assert_eq!(verdict(Method::PUT, PRESIGNED, &[("x-amz-copy-source", "b/secret")]), "AccessDenied");
    assert_eq!(verdict(Method::GET, &PRESIGNED.replace("800", "801"), &[]), "AccessDenied");
    assert_eq!(verdict(Method::GET, "/b/k?AWSAccessKeyId=k&Signature=1&Expires=9", &[]), "InvalidRequest");
    assert_eq!(verdict(Method::GET, "/b/k", &[("authorization", "AWS k:1")]), "InvalidRequest");
    assert_eq!(verdict(Method::POST, "/b", &[("content-type", "Multipart/Form-Data; boundary=x")]), "NotImplemented");
}

#[test]
fn a_missing_feature_is_refused_and_not_ignored() {
    assert_eq!([with_signed("x-amz-acl", "private"), with_signed("x-amz-storage-class", "STANDARD")], ["ok", "ok"]);
    for (name, value) in [
        ("x-amz-acl", "public-read"),
        ("x-amz-storage-class", "GLACIER"),
        ("x-amz-server-side-encryption-customer-key", "k"),
        ("x-amz-object-lock-mode", "COMPLIANCE"),
        ("x-amz-bucket-object-lock-enabled", "true"),
    ] {
        assert_eq!(with_signed(name, value), "NotImplemented", "{name}");
    }
    assert_eq!(verdict(Method::PUT, &format!("{PRESIGNED}&x-amz-acl=public-read"), &[]), "NotImplemented");
    assert_eq!(verdict(Method::GET, "/b/k?versionId=3", &[]), "NotImplemented");
}
