//! Refuses what `s3s` would accept and the gateway must not: weak signatures, and features that it would ignore.

use hyper::header::{AUTHORIZATION, CONTENT_RANGE, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use hyper::{HeaderMap, Method, Uri};
use s3s::{S3Result, s3_error};

/// How long a presigned URL may be valid, as in S3.
const PRESIGNED_MAX_S: u64 = 7 * 86_400;
/// The starts of the names of headers that ask for a feature which the gateway lacks.
const UNSUPPORTED: [(&str, &str); 10] = [
    ("x-amz-server-side-encryption", "server-side encryption"),
    ("x-amz-copy-source-server-side-encryption", "server-side encryption"),
    ("x-amz-object-lock-", "object lock"),
    ("x-amz-grant-", "S3 ACLs"),
    ("x-amz-website-redirect-location", "redirects"),
    ("x-amz-write-offset-bytes", "appending"),
    ("x-amz-if-match-", "conditions on the size or the time"),
    ("x-amz-security-token", "session tokens"),
    ("x-amz-expected-", "account ids"),
    ("x-amz-source-expected-", "account ids"),
];

/// The feature that a header asks for, if the gateway lacks it.
fn missing_feature(name: &str, value: &[u8]) -> Option<&'static str> {
    match (name, value) {
        ("x-amz-acl", b"private" | b"bucket-owner-full-control" | b"") | ("x-amz-storage-class", b"STANDARD") => None,
        ("x-amz-acl", _) => Some("S3 ACLs"),
        ("x-amz-storage-class", _) => Some("storage classes"),
        ("x-amz-bucket-object-lock-enabled", value) if !value.eq_ignore_ascii_case(b"false") => Some("object lock"),
        ("x-amz-object-ownership", value) if value != b"ObjectWriter" => Some("rules of ownership"),
        _ => UNSUPPORTED.iter().find(|(start, _)| name.starts_with(start)).map(|(_, feature)| *feature),
    }
}

/// Refuses the headers of HTTP that would limit a write, and that `s3s` drops.
fn check_write(method: &Method, headers: &HeaderMap) -> S3Result<()> {
    let mut dropped =
        [CONTENT_RANGE, IF_UNMODIFIED_SINCE].into_iter().chain((method == Method::DELETE).then_some(IF_NONE_MATCH));
    if let Some(name) = dropped.find(|name| headers.contains_key(name)) {
        return Err(s3_error!(NotImplemented, "the gateway does not support {name} in a {method}: leave it out"));
    }
    match [IF_MATCH, IF_NONE_MATCH].into_iter().find(|name| headers.get(name).is_some_and(|it| it.is_empty())) {
        Some(name) => Err(s3_error!(InvalidArgument, "{name} is empty: give an ETag or *")),
        None => Ok(()),
    }
}

pub fn check(method: &Method, uri: &Uri, headers: &HeaderMap) -> S3Result<()> {
    let query: Vec<_> = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).collect();
    let parameter = |wanted: &str| query.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_ref());
    let header = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let authorization = header(AUTHORIZATION).unwrap_or_default();
    let is_form = header(CONTENT_TYPE).is_some_and(|it| it.to_ascii_lowercase().contains("multipart/form-data"));
    if *method == Method::POST && is_form {
        return Err(s3_error!(NotImplemented, "the gateway does not support POST forms: use a presigned PUT"));
    }
    let is_other_version = !authorization.is_empty() && !authorization.starts_with("AWS4-");
    if is_other_version || parameter("Signature").is_some() {
        return Err(s3_error!(InvalidRequest, "the gateway accepts only signature version 4: set the client to s3v4"));
    }
    if parameter("X-Amz-Expires").is_some_and(|seconds| seconds.parse().map_or(true, |it: u64| it > PRESIGNED_MAX_S)) {
        return Err(s3_error!(AccessDenied, "a presigned URL may be valid for at most 7 days"));
    }
    if parameter("versionId").is_some_and(|version| version != "null") {
        return Err(s3_error!(NotImplemented, "the gateway does not support versions: add a bucket for a snapshot"));
    }
    if !method.is_safe() {
        check_write(method, headers)?;
    }
    let signed = match parameter("X-Amz-Signature") {
        Some(_) => parameter("X-Amz-SignedHeaders"),
        None => authorization.split_once("SignedHeaders=").and_then(|(_, rest)| rest.split([',', ' ']).next()),
    };
    // `s3s` refuses a request without a signature.
    let Some(signed) = signed else { return Ok(()) };
    // A presigned URL has the options of its signer as parameters.
    let options = query.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.as_bytes()));
    for (name, value) in headers.iter().map(|(name, value)| (name.as_str().to_owned(), value.as_bytes())).chain(options)
    {
        if let Some(feature) = missing_feature(&name, value) {
            return Err(s3_error!(NotImplemented, "the gateway does not support {feature}: leave out {name}"));
        }
    }
    // Otherwise the holder of a presigned PUT could add x-amz-copy-source, and read any object of the signer.
    let needs_signature = |name: &&str| name.starts_with("x-amz-") && *name != "x-amz-content-sha256";
    let mut names = headers.keys().map(|name| name.as_str()).filter(needs_signature);
    match names.find(|name| !signed.split(';').any(|it| it == *name)) {
        Some(name) => Err(s3_error!(AccessDenied, "the header {name} is not signed")),
        None => Ok(()),
    }
}

#[cfg(test)]
#[path = "screen_tests.rs"]
mod tests;
