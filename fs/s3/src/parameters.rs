//! The parameters of a request's URL that `s3s` would pass over.
//!
//! `s3s` chooses the nearest operation, so `DELETE /bucket/key?acl` would delete the object. It also reads `x-amz-`
//! options only from headers, but a presigned URL has those of its signer as parameters.

use hyper::Uri;
use hyper::header::{HeaderName, HeaderValue};
use s3s::{S3Request, S3Result, s3_error};

use crate::bucket::CANNED_ACL;
use crate::checksum::{Algorithm, Hasher};
use crate::error::{Result, refusal};

/// Clients send these with empty values too. Any other name without a value is a subresource.
const PLAIN: [&str; 15] = [
    "bucket-region",
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "key-marker",
    "marker",
    "max-buckets",
    "max-keys",
    "max-parts",
    "max-uploads",
    "part-number-marker",
    "prefix",
    "start-after",
    "upload-id-marker",
];
const METADATA: &str = "x-amz-meta";
const TAGS: &str = "x-amz-tagging";
const CHECKSUM: &str = "x-amz-checksum-";
/// The starts of the names of options that change what a request does.
const OPTIONS: [&str; 6] = [METADATA, TAGS, CHECKSUM, CANNED_ACL, "x-amz-copy-source", "x-amz-mp-"];

fn pairs(uri: &Uri) -> url::form_urlencoded::Parse<'_> {
    url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
}

fn is_subresource(name: &str, value: &str) -> bool {
    let is_plain = PLAIN.contains(&name) || name.starts_with("response-") || name == "version-id-marker";
    let is_own = name.get(..2).is_some_and(|start| start.eq_ignore_ascii_case("x-"));
    matches!(name, "uploadId" | "partNumber") || (value.is_empty() && !name.is_empty() && !is_plain && !is_own)
}

fn has_subresource(operation: &str, name: &str) -> bool {
    match operation {
        "GetBucketLocation" => name == "location",
        "GetBucketVersioning" => name == "versioning",
        "ListObjectVersions" => name == "versions",
        "DeleteObjects" => name == "delete",
        "GetObjectTagging" | "PutObjectTagging" | "DeleteObjectTagging" => name == "tagging",
        "GetObject" | "HeadObject" => name == "partNumber",
        "CreateMultipartUpload" | "ListMultipartUploads" => name == "uploads",
        "UploadPart" | "UploadPartCopy" => name == "uploadId" || name == "partNumber",
        "CompleteMultipartUpload" | "AbortMultipartUpload" | "ListParts" => name == "uploadId",
        _ => false,
    }
}

/// Whether the operation's handler reads this option from the headers that [`with_options`] gives it.
fn has_option(operation: &str, name: &str) -> bool {
    let is_checksum = name.starts_with(CHECKSUM) && !matches!(name, "x-amz-checksum-type" | "x-amz-checksum-algorithm");
    let is_stored = name.starts_with("x-amz-meta-") || name == TAGS || name == CANNED_ACL;
    match operation {
        "PutObject" => is_checksum || is_stored,
        "CreateMultipartUpload" => is_stored,
        "UploadPart" | "DeleteObjects" | "PutObjectTagging" => is_checksum,
        "GetObject" | "HeadObject" => name == "x-amz-checksum-mode",
        _ => false,
    }
}

/// The options among the parameters. The JavaScript SDK presigns without a body, and adds the checksum of no data to
/// each URL. That says nothing of the body, and is left out.
fn options(uri: &Uri) -> impl Iterator<Item = (String, String)> {
    let is_of_no_data = |name: &str, value: &str| {
        let algorithm = Algorithm::ALL.into_iter().find(|it| it.header() == name);
        Hasher::new(algorithm).finish().checksum.is_some_and(|checksum| checksum.value == value)
    };
    pairs(uri)
        .map(|(name, value)| (name.to_ascii_lowercase(), value.into_owned()))
        .filter(move |(name, value)| OPTIONS.iter().any(|it| name.starts_with(it)) && !is_of_no_data(name, value))
}

/// Refuses a subresource or an option that the chosen operation would ignore.
pub fn check(operation: &str, uri: &Uri) -> S3Result<()> {
    let is_ignored = |name: &str, value: &str| is_subresource(name, value) && !has_subresource(operation, name);
    if let Some((name, _)) = pairs(uri).find(|(name, value)| is_ignored(name, value)) {
        return Err(s3_error!(NotImplemented, "the gateway does not support this request with the parameter {name:?}"));
    }
    match options(uri).find(|(name, _)| !has_option(operation, name)) {
        Some((name, _)) => Err(s3_error!(NotImplemented, "{operation} takes {name:?} only as a header: move it there")),
        None => Ok(()),
    }
}

/// Adds the options among the parameters to the headers. The signature covers all parameters.
pub fn with_options<T>(mut request: S3Request<T>) -> Result<S3Request<T>> {
    for (name, value) in options(&request.uri) {
        let invalid = || refusal!(InvalidArgument, "the parameter {name:?} has a character that no header can have");
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
        let known = request.headers.entry(HeaderName::try_from(&name).map_err(|_| invalid())?).or_insert(value.clone());
        if *known != value {
            return Err(refusal!(InvalidArgument, "the request has two values of {name:?}: give one"));
        }
    }
    Ok(request)
}
