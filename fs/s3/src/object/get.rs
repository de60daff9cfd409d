//! `GetObject` and `HeadObject`.

use std::ops::Range;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use s3s::dto::{self, ETag, StreamingBlob, TimestampFormat};
use s3s::{S3Error, S3ErrorCode, S3Response};
use tokio::sync::mpsc;

use super::conditions::ReadCondition;
use super::download::Download;
use crate::bucket::Bucket;
use crate::checksum::Checksum;
use crate::error::{Result, custom, refusal};
use crate::files::source::{Source, no_such_key};
use crate::key::Key;
use crate::record::Object;

/// What both requests ask for.
struct Wanted {
    condition: ReadCondition,
    range: Option<dto::Range>,
    part: Option<i32>,
    has_checksum: bool,
}

macro_rules! wanted {
    ($input:expr) => {
        Wanted {
            condition: ReadCondition {
                if_match: $input.if_match,
                if_none_match: $input.if_none_match,
                if_modified_since: $input.if_modified_since,
                if_unmodified_since: $input.if_unmodified_since,
            },
            range: $input.range,
            part: $input.part_number,
            has_checksum: $input.checksum_mode.is_some(),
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
    if !wanted.condition.check(object)? {
        let mut unchanged = S3Error::new(S3ErrorCode::NotModified);
        unchanged.set_headers(headers);
        return Err(unchanged.into());
    }
    let range = match (wanted.range, wanted.part) {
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

pub async fn head(bucket: Bucket, input: dto::HeadObjectInput) -> Result<S3Response<dto::HeadObjectOutput>> {
    let object = bucket.object(Key::parse(&input.key)?).await?.ok_or_else(no_such_key)?;
    Ok(describe(&object, &wanted!(input))?.1)
}

pub async fn get(bucket: Bucket, input: dto::GetObjectInput) -> Result<S3Response<dto::GetObjectOutput>> {
    let source = Source::open(&bucket, Key::parse(&input.key)?).await?;
    let may_grow = input.if_match.is_none() && input.if_unmodified_since.is_none();
    let (range, mut response) = describe::<dto::GetObjectOutput>(&source.object, &wanted!(input))?;
    // `s3s` takes the status from this field, and sets the headers that the request overrides.
    let content_range = response.headers.remove(header::CONTENT_RANGE);
    response.output.content_range = content_range.and_then(|value| value.to_str().ok().map(str::to_owned));
    for (name, is_overridden) in [
        (header::CACHE_CONTROL, input.response_cache_control.is_some()),
        (header::CONTENT_DISPOSITION, input.response_content_disposition.is_some()),
        (header::CONTENT_ENCODING, input.response_content_encoding.is_some()),
        (header::CONTENT_LANGUAGE, input.response_content_language.is_some()),
        (header::CONTENT_TYPE, input.response_content_type.is_some()),
        (header::EXPIRES, input.response_expires.is_some()),
    ] {
        if is_overridden {
            response.headers.remove(name);
        }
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
