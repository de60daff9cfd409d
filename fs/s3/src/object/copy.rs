//! `CopyObject`.

use s3s::S3Request;
use s3s::dto::{self, CopySource};

use super::conditions::{ReadCondition, WriteCondition, failed};
use super::get::etag;
use super::put::{directory_with_data, put_directory};
use crate::bucket::{Caller, Use};
use crate::checksum::{Algorithm, Hasher, fields};
use crate::error::{Result, refusal};
use crate::files::new::NewFile;
use crate::files::source::Source;
use crate::key::Key;
use crate::record::Record;

/// The conditions on the source, in the input of a copy.
macro_rules! source_condition {
    ($input:expr) => {
        $crate::object::conditions::ReadCondition {
            if_match: $input.copy_source_if_match,
            if_none_match: $input.copy_source_if_none_match,
            if_modified_since: $input.copy_source_if_modified_since,
            if_unmodified_since: $input.copy_source_if_unmodified_since,
        }
    };
}
pub(crate) use source_condition;

/// Opens the source of a copy, with the same checks as a GET.
pub async fn open_source(caller: &Caller, source: &CopySource, condition: &ReadCondition) -> Result<Source> {
    let CopySource::Bucket { bucket, key, version_id } = source else {
        return Err(refusal!(NotImplemented, "the gateway has no access points: give the source as BUCKET/KEY"));
    };
    if version_id.as_deref().is_some_and(|version| version != "null") {
        return Err(refusal!(NotImplemented, "the gateway does not support versions: add a bucket for a snapshot"));
    }
    let source = Source::open(&caller.open(bucket, Use::Read, &[key]).await?, Key::parse(key)?).await?;
    condition.check(&source.object, "x-amz-copy-source-")?.map_or(Ok(source), |name| Err(failed(&name)))
}

fn replaces(directive: Option<&str>) -> Result<bool> {
    match directive {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(other) => Err(refusal!(InvalidArgument, "the directive {other:?} is not COPY or REPLACE")),
    }
}

pub async fn copy(caller: Caller, request: S3Request<dto::CopyObjectInput>) -> Result<dto::CopyObjectOutput> {
    let (given, input) = (Record::of_request(&request.headers)?, request.input);
    let condition = WriteCondition { if_match: input.if_match, if_none_match: input.if_none_match };
    let bucket = caller.open(&input.bucket, Use::Write, &[&input.key]).await?.with_acl(&request.headers);
    let key = Key::parse(&input.key)?;
    let has_headers = replaces(input.metadata_directive.as_ref().map(|it| it.as_str()))?;
    let has_tags = replaces(input.tagging_directive.as_ref().map(|it| it.as_str()))?;
    let algorithm = input.checksum_algorithm.map(|it| Algorithm::named(it.as_str())).transpose()?;
    let source = open_source(&caller, &input.copy_source, &source_condition!(input)).await?;
    let is_itself = matches!(&input.copy_source, CopySource::Bucket { bucket, key, .. } if **bucket == input.bucket && **key == input.key);
    if is_itself && !has_headers && !has_tags && algorithm.is_none() && !bucket.is_private {
        return Err(refusal!(InvalidRequest, "a copy of an object to itself must replace its metadata"));
    }
    let old = source.object.record.clone();
    let (headers, tags) =
        (if has_headers { given.headers } else { old.headers }, if has_tags { given.tags } else { old.tags });
    let mut record =
        Record { etag: old.etag, checksum: old.checksum, parts: old.parts, headers, tags, ..Record::default() };
    let object = match (key.is_directory, source.object.size()) {
        (true, 0) => put_directory(&bucket, key, record, &condition).await?,
        (true, _) => return Err(directory_with_data()),
        (false, size) => {
            let mut file = NewFile::create(&bucket, key.parent).await?;
            file.restrict_to(source.copy_mode(bucket.getattr(file.ino).await?.gid).await?).await?;
            let is_missing = |wanted: &Algorithm| record.checksum.as_ref().is_none_or(|own| own.algorithm != *wanted);
            let mut hasher = algorithm.filter(is_missing).map(|algorithm| Hasher::new(Some(algorithm)));
            file.copy(&source, 0..size, hasher.as_mut()).await?;
            if let Some(digests) = hasher.map(Hasher::finish) {
                (record.etag, record.checksum, record.parts) = (Some(digests.md5), digests.checksum, Vec::new());
            }
            file.publish(key, record, &condition).await?
        }
    };
    let mut result = dto::CopyObjectResult {
        e_tag: Some(etag(&object)),
        last_modified: Some(object.modified()),
        ..Default::default()
    };
    object.record.checksum.iter().for_each(|checksum| checksum.fill(fields!(result)));
    Ok(dto::CopyObjectOutput { copy_object_result: Some(result), ..Default::default() })
}
