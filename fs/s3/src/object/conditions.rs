//! `If-Match` and the other conditions of requests.

use std::time::Duration;

use forebay_types::{Attr, Errno, InodeId};
use forebay_wire::level::Level;
use hyper::{HeaderMap, StatusCode, header};
use s3s::dto::{ETagCondition, Timestamp};
use s3s::{S3Error, S3ErrorCode};

use super::get::set;
use crate::bucket::Bucket;
use crate::error::{Error, Result, custom};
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

/// Carries the name of a failed condition to where the reply's body gets its further fields.
pub const FAILED_HEADER: &str = "x-forebay-condition";

/// The refusal for a condition that does not hold. Clients tell by its header's `name` whether the key exists.
pub fn failed(name: &str) -> Error {
    let message = format!("the request's condition {name} does not hold for the object");
    let (mut error, mut headers) = (S3Error::with_message(S3ErrorCode::PreconditionFailed, message), HeaderMap::new());
    set(&mut headers, FAILED_HEADER, name);
    set(&mut headers, header::CONTENT_TYPE, "application/xml");
    error.set_headers(headers);
    error.into()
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
            Err(error) if error.is(Errno::Stale) => return Err(failed("If-Match")),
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
    /// Returns the condition by which the client has the object already, if one does. An ETag outranks a time, as in
    /// RFC 9110. The names of the conditions begin with `prefix`.
    pub fn check(&self, object: &Object, prefix: &str) -> Result<Option<String>> {
        let (holds, name) = match (&self.if_match, &self.if_unmodified_since) {
            (Some(condition), _) => (matches(condition, object), "If-Match"),
            (None, since) => (since.as_ref().is_none_or(|since| object.modified() <= *since), "If-Unmodified-Since"),
        };
        if !holds {
            return Err(failed(&format!("{prefix}{name}")));
        }
        let (is_news, name) = match (&self.if_none_match, &self.if_modified_since) {
            (Some(condition), _) => (!matches(condition, object), "If-None-Match"),
            (None, since) => (since.as_ref().is_none_or(|since| object.modified() > *since), "If-Modified-Since"),
        };
        Ok((!is_news).then(|| format!("{prefix}{name}")))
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
        if self.if_match.iter().any(|it| !matches(it, &object)) {
            return Err(failed("If-Match"));
        }
        if self.if_none_match.iter().any(|it| matches(it, &object)) { Err(failed("If-None-Match")) } else { Ok(()) }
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
