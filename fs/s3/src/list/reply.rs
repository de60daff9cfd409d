//! The three forms of a listing in S3.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::dto;

use super::{KEYS_MAX, Query, page};
use crate::bucket::Bucket;
use crate::error::{Result, refusal};
use crate::object::get::etag;
use crate::record::Object;
use crate::xml::marked;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'*');

/// How a reply writes keys. XML cannot carry all characters.
#[derive(Clone, Copy)]
pub struct Encoding {
    is_url: bool,
}

impl Encoding {
    pub fn of(asked: Option<&dto::EncodingType>) -> Result<Self> {
        match asked.map(dto::EncodingType::as_str) {
            None | Some("url") => Ok(Self { is_url: asked.is_some() }),
            Some(other) => Err(refusal!(InvalidArgument, "the encoding {other:?} is not known: use url")),
        }
    }

    pub fn apply(self, text: String) -> String {
        if self.is_url { utf8_percent_encode(&text, ESCAPED).to_string() } else { marked(text) }
    }

    pub fn prefixes(self, all: Vec<String>) -> Option<Vec<dto::CommonPrefix>> {
        Some(all.into_iter().map(|prefix| dto::CommonPrefix { prefix: Some(self.apply(prefix)) }).collect())
    }

    /// A reply leaves out an empty delimiter.
    pub fn delimiter(self, query: &Query) -> Option<String> {
        (!query.delimiter.is_empty()).then(|| self.apply(query.delimiter.clone()))
    }

    fn objects(self, all: Vec<(String, Object)>, has_owner: bool) -> Vec<dto::Object> {
        let convert = |(key, object): (String, Object)| dto::Object {
            key: Some(self.apply(key)),
            e_tag: Some(etag(&object)),
            last_modified: Some(object.modified()),
            size: Some(object.size().cast_signed()),
            storage_class: Some(dto::ObjectStorageClass::from_static(dto::ObjectStorageClass::STANDARD)),
            owner: has_owner.then(|| owner(object.attr.uid)),
            ..Default::default()
        };
        all.into_iter().map(convert).collect()
    }
}

/// An owner is a user id.
pub fn owner(uid: u32) -> dto::Owner {
    dto::Owner { id: Some(uid.to_string()), display_name: Some(uid.to_string()) }
}

/// The size of a page that a request asks for.
pub fn limit(asked: Option<i32>) -> Result<usize> {
    let limit = asked.map_or(Ok(KEYS_MAX), usize::try_from);
    Ok(limit.map_err(|_| refusal!(InvalidArgument, "the size of a page cannot be negative"))?.min(KEYS_MAX))
}

pub fn query(
    prefix: Option<String>,
    delimiter: Option<String>,
    after: Option<String>,
    max: Option<i32>,
) -> Result<Query> {
    let [prefix, delimiter, after] = [prefix, delimiter, after].map(Option::unwrap_or_default);
    Ok(Query { prefix, delimiter, after, limit: limit(max)? })
}

pub async fn version_1(bucket: Bucket, input: dto::ListObjectsInput) -> Result<dto::ListObjectsOutput> {
    let encoding = Encoding::of(input.encoding_type.as_ref())?;
    let query = query(input.prefix, input.delimiter, input.marker, input.max_keys)?;
    let page = page(&bucket, &query).await?;
    Ok(dto::ListObjectsOutput {
        name: Some(input.bucket),
        delimiter: encoding.delimiter(&query),
        // Clients do not decode this one.
        prefix: Some(marked(query.prefix)),
        marker: Some(encoding.apply(query.after)),
        max_keys: Some(query.limit as i32),
        is_truncated: Some(page.next.is_some()),
        next_marker: page.next.map(|next| encoding.apply(next)),
        contents: Some(encoding.objects(page.objects, true)),
        common_prefixes: encoding.prefixes(page.prefixes),
        encoding_type: input.encoding_type,
        request_charged: None,
    })
}

pub async fn version_2(bucket: Bucket, input: dto::ListObjectsV2Input) -> Result<dto::ListObjectsV2Output> {
    let encoding = Encoding::of(input.encoding_type.as_ref())?;
    let decode = |token: &String| {
        let key = BASE64.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        key.ok_or_else(|| refusal!(InvalidArgument, "the continuation token is not from a listing"))
    };
    let resumed = input.continuation_token.as_ref().filter(|token| !token.is_empty()).map(decode).transpose()?;
    let query = query(input.prefix, input.delimiter, resumed.or(input.start_after.clone()), input.max_keys)?;
    let page = page(&bucket, &query).await?;
    Ok(dto::ListObjectsV2Output {
        name: Some(input.bucket),
        delimiter: encoding.delimiter(&query),
        prefix: Some(encoding.apply(query.prefix)),
        max_keys: Some(query.limit as i32),
        key_count: Some((page.objects.len() + page.prefixes.len()) as i32),
        continuation_token: input.continuation_token,
        start_after: input.start_after.map(|key| encoding.apply(key)),
        is_truncated: Some(page.next.is_some()),
        next_continuation_token: page.next.map(|next| BASE64.encode(next)),
        contents: Some(encoding.objects(page.objects, input.fetch_owner == Some(true))),
        common_prefixes: encoding.prefixes(page.prefixes),
        encoding_type: input.encoding_type,
        request_charged: None,
    })
}

/// Each object has the one version `null`.
pub async fn versions(bucket: Bucket, input: dto::ListObjectVersionsInput) -> Result<dto::ListObjectVersionsOutput> {
    let encoding = Encoding::of(input.encoding_type.as_ref())?;
    let query = query(input.prefix, input.delimiter, input.key_marker, input.max_keys)?;
    let page = page(&bucket, &query).await?;
    let version = |object: dto::Object| dto::ObjectVersion {
        key: object.key,
        e_tag: object.e_tag,
        last_modified: object.last_modified,
        size: object.size,
        owner: object.owner,
        storage_class: Some(dto::ObjectVersionStorageClass::from_static(dto::ObjectVersionStorageClass::STANDARD)),
        is_latest: Some(true),
        version_id: Some("null".into()),
        ..Default::default()
    };
    Ok(dto::ListObjectVersionsOutput {
        name: Some(input.bucket),
        delimiter: encoding.delimiter(&query),
        prefix: Some(encoding.apply(query.prefix)),
        key_marker: Some(encoding.apply(query.after)),
        version_id_marker: Some(input.version_id_marker.unwrap_or_default()),
        max_keys: Some(query.limit as i32),
        is_truncated: Some(page.next.is_some()),
        next_version_id_marker: page.next.as_ref().map(|_| "null".into()),
        next_key_marker: page.next.map(|next| encoding.apply(next)),
        versions: Some(encoding.objects(page.objects, true).into_iter().map(version).collect()),
        common_prefixes: encoding.prefixes(page.prefixes),
        encoding_type: input.encoding_type,
        ..Default::default()
    })
}
