//! `If-Match` and the other conditions of requests.

use std::time::Duration;

use forebay_types::{Attr, Errno, InodeId};
use forebay_wire::level::Level;
use hyper::StatusCode;
use s3s::dto::{ETagCondition, Timestamp};

use crate::bucket::Bucket;
use crate::error::{Error, Result, custom, refusal};
use crate::files::source::no_such_key;
use crate::key::Key;
use crate::record::Object;

/// How often a file that is open for writing is tried, and the pause in between.
const WRITER_ATTEMPTS: usize = 20;
const WRITER_PAUSE: Duration = Duration::from_millis(100);

pub fn matches(condition: &ETagCondition, object: &Object) -> bool {
    // `s3s` takes a list for one ETag, and removes only its outer quotes.
    let is_own = |listed: &str| listed.trim().trim_start_matches("W/").trim_matches('"') == object.etag();
    condition.as_etag().is_none_or(|etags| etags.value().split(',').any(is_own))
}

pub fn failed() -> Error {
    refusal!(PreconditionFailed, "a condition of the request does not hold for the object")
}

/// The attributes that must stay as they are for `condition` to hold for an object, if the shards can see to that.
pub fn guarded(bucket: &Bucket, condition: Option<&ETagCondition>, object: Option<&Object>) -> Option<Attr> {
    let needs_content = condition.is_some_and(|condition| condition.as_etag().is_some());
    object.filter(|_| needs_content && bucket.fs.cluster().level() >= Level::FIVE).map(|object| object.attr)
}

/// Removes a file's name, or gives it to `new`, unless a mount has changed the file or is writing it.
pub async fn replace_unchanged(
    bucket: &Bucket,
    dir: InodeId,
    name: &str,
    old: &Attr,
    new: Option<InodeId>,
) -> Result<()> {
    for _ in 0..WRITER_ATTEMPTS {
        match bucket.fs.replace_unchanged(&bucket.cred, (dir, name.as_bytes()), old, new).await.map_err(Error::from) {
            // A kernel reports a close only after it has returned, and nothing tells the gateway of it.
            Err(error) if error.is(Errno::Busy) => tokio::time::sleep(WRITER_PAUSE).await,
            Err(error) if error.is(Errno::Stale) => return Err(failed()),
            replaced => return replaced,
        }
    }
    let message = "a program has the object's file open for writing: try again once it has closed it";
    Err(custom("ConditionalRequestConflict", StatusCode::CONFLICT, message).into())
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

    /// Checks the key's name in `dir`. Among gateways, the result holds while the caller has the lock of that name.
    /// Returns the [`guarded`] attributes.
    pub async fn check_in(&self, bucket: &Bucket, dir: InodeId, key: Key<'_>) -> Result<Option<Attr>> {
        let present = if self.is_empty() { None } else { bucket.object_in(dir, key).await? };
        let unchanged = guarded(bucket, self.if_match.as_ref(), present.as_ref());
        self.verdict(present).map(|()| unchanged)
    }
}
