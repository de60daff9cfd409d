//! The tags of an object.

use s3s::dto::Tag;

use crate::bucket::Bucket;
use crate::error::Result;
use crate::files::source::{no_such_key, readable};
use crate::key::Key;
use crate::record::{Object, Record, check_tags};
use crate::xml::marked;

pub async fn get(bucket: &Bucket, key: &str) -> Result<Vec<Tag>> {
    let object = readable(bucket, Key::parse(key)?).await?;
    let tag = |(key, value)| Tag { key: Some(marked(key)), value: Some(marked(value)) };
    Ok(object.record.tags.into_iter().map(tag).collect())
}

/// Needs permission to write the file.
pub async fn set(bucket: &Bucket, key: &str, tags: Vec<Tag>) -> Result<()> {
    let tags = check_tags(tags.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())))?;
    let Object { attr, record } = bucket.object(Key::parse(key)?).await?.ok_or_else(no_such_key)?;
    bucket.set_record(&attr, &Record { tags, ..record }).await
}
