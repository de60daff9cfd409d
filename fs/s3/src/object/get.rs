//! `GetObject` and `HeadObject`.

use std::ops::Range;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use s3s::dto::{self, ETag, StreamingBlob, TimestampFormat};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response};
use tokio::sync::mpsc;

use super::conditions::ReadCondition;
use super::download::Download;
use crate::bucket::Bucket;
use crate::checksum::Checksum;
use crate::error::{Result, custom, refusal};
use crate::files::source::{Source, readable};
use crate::key::Key;
use crate::record::Object;

/// What both requests ask for.
struct Wanted {
    condition: ReadCondition,
    range: Option<dto::Range>,
    if_range: Option<HeaderValue>,
    part: Option<i32>,
    has_checksum: bool,
}

macro_rules! wanted {
    ($input:expr, $headers:expr) => {
        Wanted {
            condition: ReadCondition {
                if_match: $input.if_match,
                if_none_match: $input.if_none_match,
                if_modified_since: $input.if_modified_since,
                if_unmodified_since: $input.if_unmodified_since,
            },
            range: $input.range,
            if_range: $headers.get(header::IF_RANGE).cloned(),
            part: $input.part_number,
            has_checksum: $headers.contains_key("x-amz-checksum-mode"),
        }
    };
}

/// Sets a header whose name and value the gateway has made or checked.
pub fn set(headers: &mut HeaderMap, name: impl AsRef<str>, value: impl ToString) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name.as_ref()), HeaderValue::try_from(value.to_string())) {
        headers.insert(name, value);
    }
}

pub fn set_checksum(headers: &mut HeaderMap, checksum: &Checksum) {
    set(headers, checksum.algorithm.header(), &checksum.value);
    set(headers, "x-amz-checksum-type", checksum.kind());
}

pub fn etag(object: &Object) -> ETag {
    ETag::Strong(object.etag())
}

/// The bytes of a part, and the number of parts. An object that was not uploaded in parts has one.
fn part_of(object: &Object, number: i32) -> Result<(Range<u64>, u64)> {
    let whole = [(1, object.size())];
    let runs = if object.record.parts.is_empty() { &whole[..] } else { &object.record.parts };
    let (mut start, mut count, mut found) = (0_u64, 0, None);
    for (parts, size) in runs.iter().map(|(parts, size)| (u64::from(*parts), *size)) {
        if let Some(index) =
            u64::try_from(number).ok().and_then(|it| it.checked_sub(count + 1)).filter(|it| *it < parts)
        {
            let first = start.saturating_add(index.saturating_mul(size));
            found = Some(first..first.saturating_add(size));
        }
        (start, count) = (start.saturating_add(parts.saturating_mul(size)), count + parts);
    }
    let missing = || refusal!(InvalidPart, "the object has parts 1 to {count}, and not {number}");
    found.filter(|_| start == object.size()).map(|range| (range, count)).ok_or_else(missing)
}

/// The bytes to send, and a reply with all headers.
fn describe<T: Default>(object: &Object, wanted: &Wanted) -> Result<(Range<u64>, S3Response<T>)> {
    let (mut headers, size, mut modified) = (object.record.header_map(), object.size(), Vec::new());
    // The time is within the years that can be written.
    let _ = object.modified().format(TimestampFormat::HttpDate, &mut modified);
    set(&mut headers, header::LAST_MODIFIED, String::from_utf8_lossy(&modified));
    set(&mut headers, header::ETAG, format!("\"{}\"", object.etag()));
    if wanted.condition.check(object, "")?.is_some() {
        let mut unchanged = S3Error::new(S3ErrorCode::NotModified);
        unchanged.set_headers(headers);
        return Err(unchanged.into());
    }
    // A time cannot tell two versions of one second apart, so only the ETag keeps the range.
    let is_same = wanted.if_range.as_ref().is_none_or(|given| Some(given) == headers.get(header::ETAG));
    let range = match (wanted.range.filter(|_| is_same), wanted.part) {
        (Some(_), Some(_)) => return Err(refusal!(InvalidRequest, "give either a range or a part number")),
        (Some(range), None) => {
            let outside = || {
                let mut error =
                    custom("InvalidRange", StatusCode::RANGE_NOT_SATISFIABLE, format!("the object has {size} bytes"));
                let mut headers = HeaderMap::new();
                set(&mut headers, header::CONTENT_RANGE, format!("bytes */{size}"));
                set(&mut headers, header::CONTENT_TYPE, "application/xml");
                error.set_headers(headers);
                error
            };
            Some(range.check(size).ok().filter(|range| !range.is_empty()).ok_or_else(outside)?)
        }
        (None, Some(number)) => {
            let (range, count) = part_of(object, number)?;
            if !object.record.parts.is_empty() {
                set(&mut headers, "x-amz-mp-parts-count", count);
            }
            Some(range)
        }
        (None, None) => None,
    };
    let partial = range.clone().filter(|range| !range.is_empty());
    if let Some(range) = &partial {
        set(&mut headers, header::CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1));
    }
    let range = range.unwrap_or(0..size);
    if let Some(checksum) = object.record.checksum.as_ref().filter(|_| wanted.has_checksum && range == (0..size)) {
        set_checksum(&mut headers, checksum);
    }
    if !object.record.tags.is_empty() {
        set(&mut headers, "x-amz-tagging-count", object.record.tags.len());
    }
    headers.entry(header::CONTENT_TYPE).or_insert(HeaderValue::from_static("binary/octet-stream"));
    set(&mut headers, header::ACCEPT_RANGES, "bytes");
    set(&mut headers, header::CONTENT_LENGTH, range.end - range.start);
    let mut response = S3Response::with_headers(T::default(), headers);
    response.status = partial.map(|_| StatusCode::PARTIAL_CONTENT);
    Ok((range, response))
}

/// The headers that a request wants in its reply instead of the object's. It is an extension of the request.
#[derive(Clone, Default)]
struct Overrides(HeaderMap);

/// Takes them away from `s3s`, which refuses one that is not ASCII, as a file's name may be.
pub fn take_overrides(request: &mut S3Request<dto::GetObjectInput>) -> Result<()> {
    let (input, mut all) = (&mut request.input, HeaderMap::new());
    for (name, text) in [
        (header::CACHE_CONTROL, input.response_cache_control.take()),
        (header::CONTENT_DISPOSITION, input.response_content_disposition.take()),
        (header::CONTENT_ENCODING, input.response_content_encoding.take()),
        (header::CONTENT_LANGUAGE, input.response_content_language.take()),
        (header::CONTENT_TYPE, input.response_content_type.take()),
    ] {
        let Some(text) = text else { continue };
        let invalid = |_| refusal!(InvalidRequest, "response-{name} has a control character: leave that out");
        let value = HeaderValue::from_bytes(text.as_bytes()).map_err(invalid)?;
        all.insert(name, value);
    }
    request.extensions.insert(Overrides(all));
    Ok(())
}

pub async fn head(
    bucket: Bucket,
    request: S3Request<dto::HeadObjectInput>,
) -> Result<S3Response<dto::HeadObjectOutput>> {
    let S3Request { input, headers, .. } = request;
    let object = readable(&bucket, Key::parse(&input.key)?).await?;
    Ok(describe(&object, &wanted!(input, headers))?.1)
}

pub async fn get(bucket: Bucket, request: S3Request<dto::GetObjectInput>) -> Result<S3Response<dto::GetObjectOutput>> {
    let S3Request { input, headers, mut extensions, .. } = request;
    let source = Source::open(&bucket, Key::parse(&input.key)?).await?;
    let may_grow = input.if_match.is_none() && input.if_unmodified_since.is_none();
    let (range, mut response) = describe::<dto::GetObjectOutput>(&source.object, &wanted!(input, headers))?;
    // `s3s` takes the status from this field.
    let content_range = response.headers.remove(header::CONTENT_RANGE);
    response.output.content_range = content_range.and_then(|value| value.to_str().ok().map(str::to_owned));
    response.headers.extend(extensions.remove::<Overrides>().unwrap_or_default().0);
    if input.response_expires.is_some() {
        // `s3s` sets it.
        response.headers.remove(header::EXPIRES);
    }
    let mut download = Download::new(source, range, may_grow);
    // Until the first bytes are read, a failure can still be an error reply.
    let first = download.next().await?;
    let (sender, mut receiver) = mpsc::channel(1);
    tokio::spawn(download.send(first, sender));
    response.output.body =
        Some(StreamingBlob::wrap(futures::stream::poll_fn(move |context| receiver.poll_recv(context))));
    Ok(response)
}
