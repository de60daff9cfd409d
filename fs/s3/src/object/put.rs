//! `PutObject`, and the reception of a body.

use bytes::BytesMut;
use forebay_types::{Errno, LockMode};
use futures::StreamExt;
use hyper::{HeaderMap, StatusCode};
use s3s::dto::{self, StreamingBlob};
use s3s::{S3Request, S3Response, TrailingHeaders};

use super::conditions::WriteCondition;
use super::get::{etag, set_checksum};
use crate::bucket::Bucket;
use crate::checksum::{Algorithm, Digests, Expected, Hasher};
use crate::error::{Error, Result, custom, refusal, unless};
use crate::files::lock::Lock;
use crate::files::new::NewFile;
use crate::files::{ATTEMPTS, PIECE_BYTES};
use crate::http::Backlog;
use crate::key::Key;
use crate::record::{EMPTY_ETAG, Object, Record};

/// The largest object of S3.
pub const OBJECT_MAX_BYTES: u64 = 5 << 40;
/// Smaller pieces of a body are gathered, because each write has a cost.
const GATHER_BYTES: usize = 64 << 10;

/// A request's body, and what the request says of it.
pub struct Body {
    stream: Option<StreamingBlob>,
    pub len: u64,
    pub expected: Expected,
    trailers: Option<TrailingHeaders>,
    backlog: Backlog,
}

fn broken(error: &dyn std::fmt::Display) -> Error {
    // The error may be of any of several streams, which `s3s` nests.
    let cause = error.to_string();
    if cause.contains("Sha256Mismatch") {
        let message = "x-amz-content-sha256 is not that of the data that has arrived";
        return custom("XAmzContentSHA256Mismatch", StatusCode::BAD_REQUEST, message).into();
    }
    match cause.contains("SignatureMismatch") {
        true => refusal!(SignatureDoesNotMatch, "a chunk of the body has a wrong signature"),
        false => refusal!(
            IncompleteBody,
            "the body has not arrived whole: {}",
            cause.rsplit("Underlying: ").next().unwrap_or_default()
        ),
    }
}

impl Body {
    pub fn of<T>(request: &S3Request<T>, stream: Option<StreamingBlob>, len: Option<i64>) -> Result<Self> {
        let missing = || refusal!(MissingContentLength, "the request must give the size of its body");
        // An `aws-chunked` body may have no other length.
        let decoded = request.headers.get("x-amz-decoded-content-length").and_then(|it| it.to_str().ok()?.parse().ok());
        let len = len.or(decoded).and_then(|len| u64::try_from(len).ok()).ok_or_else(missing)?;
        if len > OBJECT_MAX_BYTES {
            return Err(refusal!(EntityTooLarge, "an object has at most 5 TiB"));
        }
        let backlog = request.extensions.get::<Backlog>().cloned().unwrap_or_default();
        Ok(Self {
            stream,
            len,
            expected: Expected::of(&request.headers)?,
            trailers: request.trailing_headers.clone(),
            backlog,
        })
    }

    /// Appends it to a file, and verifies it.
    pub async fn receive(mut self, file: &mut NewFile, algorithm: Option<Algorithm>) -> Result<Digests> {
        let (mut hasher, mut gathered, mut received) = (Hasher::new(algorithm), BytesMut::new(), 0);
        while let Some(stream) = &mut self.stream
            && let Some(piece) = stream.next().await
        {
            self.backlog.clear();
            let piece = piece.map_err(|error| broken(&error))?;
            received += piece.len() as u64;
            if received > self.len {
                break;
            }
            hasher.update(&piece);
            if gathered.is_empty() && piece.len() >= GATHER_BYTES {
                file.append(piece).await?;
                continue;
            }
            gathered.extend_from_slice(&piece);
            if gathered.len() as u64 >= PIECE_BYTES / 4 {
                file.append(std::mem::take(&mut gathered).freeze()).await?;
            }
        }
        if received != self.len {
            return Err(refusal!(IncompleteBody, "the body does not have the {} bytes that were announced", self.len));
        }
        let digests = hasher.finish();
        self.expected.verify(&digests, self.trailers.and_then(|trailers| trailers.take()))?;
        if !gathered.is_empty() {
            file.append(gathered.freeze()).await?;
        }
        Ok(digests)
    }
}

/// Makes a directory an object. One that exists and that the user may not change stays as it is, unless the request has
/// something to store: clients put the key of every directory above the one that they write.
pub async fn put_directory(
    bucket: &Bucket,
    key: Key<'_>,
    record: Record,
    condition: &WriteCondition,
) -> Result<Object> {
    let record = Record { etag: Some(EMPTY_ETAG.into()), ..record };
    let is_bare =
        condition.is_empty() && record.tags.is_empty() && record.headers.keys().all(|name| name == "content-type");
    for _ in 0..ATTEMPTS {
        let attempt = async {
            let parent = bucket.make_directories(key.parent).await?;
            let _lock = Lock::take(&bucket.fs, parent, key.name, LockMode::Exclusive).await?;
            condition.check_in(bucket, parent, key).await?;
            let attr = bucket.make_directory(parent, key.name).await?;
            let mark = async {
                let settings = bucket.record(&attr).await?.and_then(|old| old.settings);
                bucket.set_record(&attr, &Record { settings, ..record.clone() }).await
            };
            unless(mark.await, if is_bare { &[Errno::Access, Errno::NotPermitted] } else { &[] }).map(|_| attr)
        };
        // Otherwise another request has just removed an empty directory.
        if let Some(attr) = unless(attempt.await, &[Errno::NoEntry])? {
            return Ok(Object { attr, record });
        }
    }
    Err(Errno::NoEntry.into())
}

pub fn directory_with_data() -> Error {
    refusal!(InvalidArgument, "a key that ends with '/' is a directory, and cannot have data")
}

pub async fn put(
    bucket: Bucket,
    mut request: S3Request<dto::PutObjectInput>,
) -> Result<S3Response<dto::PutObjectOutput>> {
    let stream = request.input.body.take();
    let (body, record) =
        (Body::of(&request, stream, request.input.content_length)?, Record::of_request(&request.headers)?);
    let (bucket, input) = (bucket.with_acl(&request.headers), request.input);
    let key = Key::parse(&input.key)?;
    let condition = WriteCondition { if_match: input.if_match, if_none_match: input.if_none_match };
    condition.check(&bucket, key).await?;
    let object = match key.is_directory {
        true if body.len > 0 => return Err(directory_with_data()),
        true => put_directory(&bucket, key, record, &condition).await?,
        false => {
            let (mut file, algorithm) = (NewFile::create(&bucket, key.parent).await?, body.expected.algorithm);
            let Digests { md5, checksum } = body.receive(&mut file, algorithm).await?;
            file.publish(key, Record { etag: Some(md5), checksum, ..record }, &condition).await?
        }
    };
    let mut headers = HeaderMap::new();
    object.record.checksum.iter().for_each(|checksum| set_checksum(&mut headers, checksum));
    Ok(S3Response::with_headers(dto::PutObjectOutput { e_tag: Some(etag(&object)), ..Default::default() }, headers))
}
