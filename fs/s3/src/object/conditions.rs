//! `If-Match` and the other conditions of requests.

use forebay_types::InodeId;
use s3s::dto::{ETagCondition, Timestamp};

use crate::bucket::Bucket;
use crate::error::{Error, Result, refusal};
use crate::files::source::no_such_key;
use crate::key::Key;
use crate::record::Object;

pub fn matches(condition: &ETagCondition, object: &Object) -> bool {
    // `s3s` takes a list for one ETag, and removes only its outer quotes.
    let is_own = |listed: &str| listed.trim().trim_start_matches("W/").trim_matches('"') == object.etag();
    condition.as_etag().is_none_or(|etags| etags.value().split(',').any(is_own))
}

pub fn failed() -> Error {
    refusal!(PreconditionFailed, "a condition of the request does not hold for the object")
}

/// The conditions of a read, or of the source of a copy.
pub struct ReadCondition {
    pub if_match: Option<ETagCondition>,
    pub if_none_match: Option<ETagCondition>,
    pub if_modified_since: Option<Timestamp>,
    pub if_unmodified_since: Option<Timestamp>,
}

impl ReadCondition {
    /// Returns false if the client has the object already. An ETag outranks a time, as in RFC 9110.
    pub fn check(&self, object: &Object) -> Result<bool> {
        let holds = match (&self.if_match, &self.if_unmodified_since) {
            (Some(condition), _) => matches(condition, object),
            (None, since) => since.as_ref().is_none_or(|since| object.modified() <= *since),
        };
        let is_news = match (&self.if_none_match, &self.if_modified_since) {
            (Some(condition), _) => !matches(condition, object),
            (None, since) => since.as_ref().is_none_or(|since| object.modified() > *since),
        };
        if holds { Ok(is_news) } else { Err(failed()) }
    }
}

/// The conditions of a write.
#[derive(Default)]
pub struct WriteCondition {
    pub if_match: Option<ETagCondition>,
    pub if_none_match: Option<ETagCondition>,
}

impl WriteCondition {
    pub fn needs_object(&self) -> bool {
        self.if_match.is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    fn verdict(&self, present: Option<Object>) -> Result<()> {
        let Some(object) = present else { return if self.needs_object() { Err(no_such_key()) } else { Ok(()) } };
        let holds = self.if_match.iter().all(|it| matches(it, &object))
            && !self.if_none_match.iter().any(|it| matches(it, &object));
        if holds { Ok(()) } else { Err(failed()) }
    }

    /// Refuses early what would be refused in the end.
    pub async fn check(&self, bucket: &Bucket, key: Key<'_>) -> Result<()> {
        if self.is_empty() { Ok(()) } else { self.verdict(bucket.object(key).await?) }
    }

    /// Checks the key's name in `dir`. The result holds while the caller has the lock of that name.
    pub async fn check_in(&self, bucket: &Bucket, dir: InodeId, key: Key<'_>) -> Result<()> {
        if self.is_empty() { Ok(()) } else { self.verdict(bucket.object_in(dir, key).await?) }
    }
}
