//! `UploadPart` and `UploadPartCopy`.

use std::collections::BTreeMap;

use forebay_types::LockMode;
use hyper::HeaderMap;
use s3s::{S3Request, S3Response, dto};

use super::complete::PLAN;
use super::{Upload, no_such_upload};
use crate::bucket::{Bucket, Caller, Use};
use crate::checksum::{Digests, Hasher, fields};
use crate::error::{Result, refusal};
use crate::files::new::NewFile;
use crate::key::Key;
use crate::list::{self, KEYS_MAX, Query};
use crate::object::conditions::WriteCondition;
use crate::object::copy::{open_source, source_condition};
use crate::object::get::{etag, set};
use crate::object::put::Body;
use crate::record::{Object, Record, fingerprint};

/// The highest number of a part, as in S3.
const NUMBER_MAX: i32 = 10_000;
const SET_GROUP_ID: u16 = 0o2000;

/// The name of a part's file. Names sort like numbers.
pub(super) fn name_of(number: i32) -> Result<String> {
    match (1..=NUMBER_MAX).contains(&number) {
        true => Ok(format!("{number:05}")),
        false => Err(refusal!(InvalidArgument, "parts have the numbers 1 to {NUMBER_MAX}, and not {number}")),
    }
}

impl Upload {
    async fn store(&self, file: NewFile, name: &str, digests: Digests) -> Result<Object> {
        file.sync().await?;
        let _lock = self.lock(LockMode::Shared).await?;
        if self.parts.lookup(self.parts.root.ino, PLAN).await?.is_some() {
            return Err(refusal!(InvalidRequest, "this upload is being completed: repeat that request, or abort it"));
        }
        let record = Record { etag: Some(digests.md5), checksum: digests.checksum, ..Record::default() };
        file.publish(Key::parse(name)?, record, &WriteCondition::default()).await
    }

    async fn new_part(&self) -> Result<NewFile> {
        let made = NewFile::create(&self.parts, "").await;
        made.map_err(|error| if error.is(forebay_types::Errno::NoEntry) { no_such_upload() } else { error })
    }

    /// The parts that it has, by number.
    pub(super) async fn stored_parts(&self) -> Result<BTreeMap<i32, Object>> {
        let mut query = Query { prefix: String::new(), delimiter: "/".into(), after: String::new(), limit: KEYS_MAX };
        let mut parts = BTreeMap::new();
        loop {
            let page = list::page(&self.parts, &query).await?;
            let numbered = page.objects.into_iter().filter_map(|(name, part)| Some((name.parse().ok()?, part)));
            parts.extend(numbered.filter(|(number, _)| (1..=NUMBER_MAX).contains(number)));
            let Some(next) = page.next else { return Ok(parts) };
            query.after = next;
        }
    }
}

pub async fn upload(
    bucket: Bucket,
    mut request: S3Request<dto::UploadPartInput>,
) -> Result<S3Response<dto::UploadPartOutput>> {
    let stream = request.input.body.take();
    let (body, input) = (Body::of(&request, stream, request.input.content_length)?, request.input);
    let (name, upload) = (name_of(input.part_number)?, Upload::find(&bucket, &input.key, &input.upload_id).await?);
    let algorithm = match (upload.terms.algorithm, body.expected.algorithm) {
        (Some(agreed), Some(given)) if agreed != given => {
            return Err(refusal!(
                InvalidRequest,
                "this upload has the checksum {}, and not {}",
                agreed.name(),
                given.name()
            ));
        }
        (agreed, given) => agreed.or(given),
    };
    let mut file = upload.new_part().await?;
    let digests = body.receive(&mut file, algorithm).await?;
    let (part, mut headers) = (upload.store(file, &name, digests).await?, HeaderMap::new());
    part.record.checksum.iter().for_each(|checksum| set(&mut headers, checksum.algorithm.header(), &checksum.value));
    Ok(S3Response::with_headers(dto::UploadPartOutput { e_tag: Some(etag(&part)), ..Default::default() }, headers))
}

pub async fn copy(caller: Caller, input: dto::UploadPartCopyInput) -> Result<dto::UploadPartCopyOutput> {
    let (name, bucket) = (name_of(input.part_number)?, caller.open(&input.bucket, Use::Write, &[&input.key]).await?);
    let upload = Upload::find(&bucket, &input.key, &input.upload_id).await?;
    let source = open_source(&caller, &input.copy_source, &source_condition!(input)).await?;
    let size = source.object.size();
    let range = match input.copy_source_range.as_deref().map(dto::Range::parse) {
        None => 0..size,
        Some(Ok(dto::Range::Int { first, last: Some(last) })) if last < size => first..last + 1,
        Some(Ok(dto::Range::Int { last: Some(_), .. })) => {
            return Err(refusal!(InvalidRange, "the source has {size} bytes"));
        }
        Some(_) => return Err(refusal!(InvalidArgument, "give the source's range as bytes=FIRST-LAST")),
    };
    let dir = bucket.lowest_directory(Key::parse(&input.key)?.parent).await?;
    let gid = if dir.mode & SET_GROUP_ID == 0 { bucket.cred.gid } else { dir.gid };
    upload.note_source(source.copy_mode(gid).await?).await?;
    // Only a checksum needs the data. Otherwise the part shares it, and its ETag is no MD5.
    let mut hasher = upload.terms.algorithm.map(|algorithm| Hasher::new(Some(algorithm)));
    let mut file = upload.new_part().await?;
    file.copy(&source, range, hasher.as_mut()).await?;
    let digests = match hasher {
        Some(hasher) => hasher.finish(),
        None => Digests { md5: fingerprint(&bucket.getattr(file.ino).await?), checksum: None },
    };
    let part = upload.store(file, &name, digests).await?;
    let mut result =
        dto::CopyPartResult { e_tag: Some(etag(&part)), last_modified: Some(part.modified()), ..Default::default() };
    part.record.checksum.iter().for_each(|checksum| checksum.fill(fields!(result)));
    Ok(dto::UploadPartCopyOutput { copy_part_result: Some(result), ..Default::default() })
}
