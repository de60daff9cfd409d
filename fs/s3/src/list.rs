//! Lists a bucket: one page of objects and common prefixes, in the byte order of their keys.

pub mod reply;
mod walk;

use bytes::Bytes;
use forebay_types::{Attr, Errno, InodeId};
use futures::{StreamExt, TryStreamExt};

use self::walk::{Found, Walk};
use crate::bucket::Bucket;
use crate::error::{Result, unless};
use crate::record::{Object, Record};

/// The most keys of a page, as in S3.
pub const KEYS_MAX: usize = 1000;
/// A page ends early after this many directories, so that a tree of empty ones does not outlast the client's patience.
const DIRECTORIES_MAX: usize = 5000;
/// After this many keys of one common prefix, a new walk behind it is cheaper than reading on.
const SKIPS_MAX: usize = 500;
const FILES_AT_ONCE: usize = 32;
/// The errors of what is left out of a listing.
const UNLISTED: [Errno; 3] = [Errno::NoEntry, Errno::NotDirectory, Errno::Access];

pub struct Query {
    pub prefix: String,
    /// Empty for none.
    pub delimiter: String,
    /// Only what sorts behind this is listed.
    pub after: String,
    pub limit: usize,
}

#[derive(Default)]
pub struct Page {
    pub objects: Vec<(String, Object)>,
    pub prefixes: Vec<String>,
    /// The `after` of the next page, if there may be one.
    pub next: Option<String>,
}

/// An object of a page, whose attributes may still have to be fetched.
enum Listed {
    Known(Box<Object>),
    File(InodeId),
}

impl Query {
    /// The common prefix that a key falls under, if any.
    pub fn group<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&self.prefix).filter(|_| !self.delimiter.is_empty())?;
        rest.find(&self.delimiter).map(|at| &key[..self.prefix.len() + at + self.delimiter.len()])
    }
}

fn known(attr: Attr, xattr: Option<Bytes>) -> Object {
    Object { attr, record: xattr.and_then(|bytes| Record::decode(&bytes, &attr)).unwrap_or_default() }
}

/// `None` if the file has just been deleted.
async fn complete(bucket: Bucket, key: String, listed: Listed) -> Result<Option<(String, Object)>> {
    let ino = match listed {
        Listed::Known(object) => return Ok(Some((key, *object))),
        Listed::File(ino) => ino,
    };
    let attr = match unless(bucket.getattr(ino).await, &[Errno::NoEntry])? {
        Some(attr) => attr,
        // It may have a successor.
        None => {
            let found = unless(bucket.object(crate::key::Key::parse(&key)?).await, &UNLISTED)?.flatten();
            return Ok(found.map(|object| (key, object)));
        }
    };
    let record = if attr.xattrs { unless(bucket.record(&attr).await, &UNLISTED)?.flatten() } else { None };
    Ok(Some((key, Object { attr, record: record.unwrap_or_default() })))
}

/// A page in the making.
struct Collector<'a> {
    query: &'a Query,
    objects: Vec<(String, Listed)>,
    prefixes: Vec<String>,
    /// The last key or common prefix that has been dealt with.
    position: String,
}

impl Collector<'_> {
    fn is_full(&self) -> bool {
        self.objects.len() + self.prefixes.len() >= self.query.limit
    }

    /// Returns whether more may follow.
    async fn run(&mut self, bucket: &Bucket) -> Result<bool> {
        let query = self.query;
        let (mut directories, mut skips) = (0, 0);
        let mut walk = Walk::start(bucket, query, query.after.as_bytes().to_vec()).await?;
        while let Some((key, found)) = walk.next().await? {
            if let Some(group) = query.group(&key) {
                if *group > *self.position {
                    if self.is_full() {
                        return Ok(true);
                    }
                    (self.position, skips) = (group.to_owned(), 0);
                    self.prefixes.push(group.to_owned());
                } else if skips >= SKIPS_MAX {
                    // No key has this byte.
                    (walk, skips) = (Walk::start(bucket, query, [group.as_bytes(), b"\xff"].concat()).await?, 0);
                }
                skips += 1;
                continue;
            }
            let is_new = key > self.position;
            let listed = match found {
                Found::File(ino, details) => {
                    Some(details.map_or(Listed::File(ino), |(attr, xattr)| Listed::Known(known(attr, xattr).into())))
                }
                Found::Directory(_) if is_new && directories >= DIRECTORIES_MAX => return Ok(true),
                Found::Directory(ino) => {
                    directories += 1;
                    let Some(attr) = unless(bucket.getattr(ino).await, &UNLISTED)? else { continue };
                    walk.descend(&key, attr).await?;
                    let may_be_object = is_new && attr.xattrs;
                    let object =
                        if may_be_object { unless(bucket.describe(attr, true).await, &UNLISTED)? } else { None };
                    object.flatten().map(|object| Listed::Known(object.into()))
                }
            };
            if listed.is_some() && self.is_full() {
                return Ok(true);
            }
            if is_new {
                self.position.clone_from(&key);
                self.objects.extend(listed.map(|listed| (key, listed)));
            }
        }
        Ok(false)
    }
}

pub async fn page(bucket: &Bucket, query: &Query) -> Result<Page> {
    let mut collector = Collector { query, objects: Vec::new(), prefixes: Vec::new(), position: query.after.clone() };
    let has_more = query.limit > 0 && collector.run(bucket).await?;
    let Collector { objects, prefixes, position, .. } = collector;
    let bucket = bucket.clone();
    let objects = futures::stream::iter(objects).map(move |(key, listed)| complete(bucket.clone(), key, listed));
    let objects: Vec<_> = objects.buffered(FILES_AT_ONCE).try_collect().await?;
    Ok(Page { objects: objects.into_iter().flatten().collect(), prefixes, next: has_more.then_some(position) })
}
