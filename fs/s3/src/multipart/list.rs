//! `ListParts` and `ListMultipartUploads`. Users see only their own uploads.

use forebay_types::{Attr, Cred};
use s3s::dto;

use super::{Upload, home, is_id};
use crate::bucket::{ABSENT, Bucket};
use crate::checksum::fields;
use crate::error::{Result, unless};
use crate::list::reply::{Encoding, limit, owner, query};
use crate::object::get::etag;
use crate::record::{Object, time};

/// The ids and the directories of all users' uploads, oldest first.
pub(super) async fn directories(bucket: &Bucket) -> Result<Vec<(String, Attr)>> {
    let Some(home) = home(bucket).await? else { return Ok(Vec::new()) };
    let entries = unless(bucket.fs.list(&Cred::ROOT, home.ino).await, &ABSENT)?.unwrap_or_default().into_iter();
    let named = entries.filter_map(|entry| Some((String::from_utf8(entry.name.to_vec()).ok()?, entry.attr?)));
    let mut all: Vec<(String, Attr)> = named.filter(|(id, _)| is_id(id)).collect();
    all.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(all)
}

fn initiator(uid: u32) -> Option<dto::Initiator> {
    let dto::Owner { id, display_name } = owner(uid);
    Some(dto::Initiator { id, display_name })
}

fn standard() -> Option<dto::StorageClass> {
    Some(dto::StorageClass::from_static(dto::StorageClass::STANDARD))
}

pub async fn parts(bucket: Bucket, input: dto::ListPartsInput) -> Result<dto::ListPartsOutput> {
    let (limit, upload) = (limit(input.max_parts)?, Upload::find(&bucket, &input.key, &input.upload_id).await?);
    let (after, mut stored) = (input.part_number_marker.unwrap_or(0), upload.stored_parts().await?);
    stored.retain(|number, _| *number > after);
    let describe = |(number, object): (&i32, &Object)| {
        let (size, last_modified) = (Some(object.size().cast_signed()), Some(object.modified()));
        let mut part = dto::Part {
            part_number: Some(*number),
            e_tag: Some(etag(object)),
            size,
            last_modified,
            ..Default::default()
        };
        object.record.checksum.iter().for_each(|checksum| checksum.fill(fields!(part)));
        part
    };
    let page: Vec<dto::Part> = stored.iter().take(limit).map(describe).collect();
    Ok(dto::ListPartsOutput {
        bucket: Some(input.bucket),
        key: crate::xml::repeated(input.key),
        upload_id: Some(input.upload_id),
        max_parts: Some(limit as i32),
        part_number_marker: Some(after),
        next_part_number_marker: page.last().and_then(|part| part.part_number),
        is_truncated: Some(limit > 0 && stored.len() > limit),
        parts: Some(page),
        checksum_algorithm: upload.terms.algorithm_name(),
        checksum_type: upload.terms.checksum_type(),
        owner: Some(owner(bucket.cred.uid)),
        initiator: initiator(bucket.cred.uid),
        storage_class: standard(),
        ..Default::default()
    })
}

pub async fn uploads(bucket: Bucket, input: dto::ListMultipartUploadsInput) -> Result<dto::ListMultipartUploadsOutput> {
    let encoding = Encoding::of(input.encoding_type.as_ref())?;
    let (query, mut own) = (query(input.prefix, input.delimiter, input.key_marker, input.max_uploads)?, Vec::new());
    for (id, dir) in directories(&bucket).await? {
        own.extend(Upload::read(&bucket, &id, dir).await?.filter(|upload| upload.terms.key.starts_with(&query.prefix)));
    }
    own.sort_by(|a, b| a.terms.key.cmp(&b.terms.key));
    let after_id = input.upload_id_marker.filter(|id| !id.is_empty());
    let (mut uploads, mut prefixes, mut last, mut is_truncated) = (Vec::new(), Vec::<String>::new(), None, false);
    for Upload { id, terms, parts, .. } in own {
        let group = query.group(&terms.key).map(str::to_owned);
        let is_new = match &group {
            Some(group) => *group > query.after && prefixes.last() != Some(group),
            None => {
                terms.key > query.after || (terms.key == query.after && after_id.as_ref().is_some_and(|it| id > *it))
            }
        };
        if !is_new {
            continue;
        }
        if uploads.len() + prefixes.len() >= query.limit {
            is_truncated = query.limit > 0;
            break;
        }
        last = Some((group.clone().unwrap_or(terms.key.clone()), id.clone()));
        match group {
            Some(group) => prefixes.push(group),
            None => uploads.push(dto::MultipartUpload {
                checksum_algorithm: terms.algorithm_name(),
                checksum_type: terms.checksum_type(),
                key: Some(encoding.apply(terms.key)),
                upload_id: Some(id),
                initiated: Some(time(parts.root.btime.secs)),
                owner: Some(owner(bucket.cred.uid)),
                initiator: initiator(bucket.cred.uid),
                storage_class: standard(),
            }),
        }
    }
    let (next_key, next_upload_id_marker) = last.unzip();
    Ok(dto::ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        delimiter: encoding.delimiter(&query),
        prefix: Some(encoding.apply(query.prefix)),
        key_marker: Some(encoding.apply(query.after)),
        upload_id_marker: Some(after_id.unwrap_or_default()),
        next_key_marker: next_key.map(|key| encoding.apply(key)),
        next_upload_id_marker,
        max_uploads: Some(query.limit as i32),
        is_truncated: Some(is_truncated),
        uploads: Some(uploads),
        common_prefixes: encoding.prefixes(prefixes),
        encoding_type: input.encoding_type,
        request_charged: None,
    })
}
