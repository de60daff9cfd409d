//! Evicts one file: points its extents back at its source object, or uploads its parts to objects of their own.
//!
//! A byte comparison establishes that data still equals the source, whose ETag does not show damage. A sealed file is
//! only a cache of its source, and jobs must not wait for a download to get space, so its version is enough. The file
//! keeps the source's hashes, so that a read notices any later change of it.

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_object::Tier;
use forebay_tier::evict::{Part, hot_bytes, key, objects, plan};
use forebay_tier::expected::Expected;
use forebay_tier::origin::Origin;
use forebay_types::Attr;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::StreamExt;

use super::objects::NewObject;
use super::{Evictor, Item};
use crate::imported::{self, record};
use crate::recall::{OriginTracker, recorded};
use crate::task::{FileProgress, Work};
use crate::transfer::{MAX_ATTEMPTS, Moved, PIECE_BYTES, Subject, each_part, window};

/// Evicts a file, and reports the result to the task.
pub(super) async fn evict(evictor: &Evictor<'_>, item: Item<'_>) {
    match evictor.retry(|| attempt(evictor, &item).boxed()).await {
        Ok(()) => item.counted.finish(),
        Err(error) => evictor.failed(error),
    }
}

/// The state shared by all parts of one file's eviction.
struct Eviction<'a, 'w> {
    evictor: &'a Evictor<'w>,
    subject: Subject<'a>,
    fs: Filesystem,
    /// The file's source object, if that object is unchanged.
    origin: Option<&'a (Origin, Tier)>,
    /// Whether the file is sealed, and known to have equalled that object.
    is_cache: bool,
    /// The hashes of that object.
    expected: Option<&'a Expected>,
    known: &'a OriginTracker,
    counted: &'a FileProgress<'a>,
}

/// Evicts the data in the item's range that is currently hot.
async fn attempt(evictor: &Evictor<'_>, item: &Item<'_>) -> Result<(), TierError> {
    let (subject, range, counted) = (item.subject(evictor.work), item.range, &item.counted);
    let fs = subject.work.filesystem().await?;
    let origin = source(evictor, subject).await?;
    let known =
        OriginTracker::from(origin.as_ref().map(|(origin, _)| origin.clone()).filter(|origin| origin.version != 0));
    let mut expected = None;
    if let Some((origin, _)) = &origin {
        record::learn(subject, origin, &known, true).boxed().await?;
        expected = record::read(subject).await?.filter(|record| record.describes(&origin.object(0)));
    }
    let expected = expected.as_ref();
    let mut at = range.offset;
    let mut looks = 0;
    let mut cold = false;
    while at < range.end() {
        let window = window(range, at);
        let (attr, extents) = subject.look(window).await?;
        counted.set(at - range.offset + (window.len - hot_bytes(&extents).min(window.len)));
        let origin = origin.as_ref().filter(|(origin, _)| known.is_at(&attr) || origin.size == attr.size);
        let is_cache = attr.sealed && (known.is_at(&attr) || origin.is_some_and(|(origin, _)| origin.holds_for(&attr)));
        let eviction =
            Eviction { evictor, subject, fs: fs.clone(), origin, is_cache, expected, known: &known, counted };
        if !each_part(&objects(plan(&extents)), |parts| Box::pin(eviction.parts(parts))).await?.is_empty() {
            looks += 1;
            if looks >= MAX_ATTEMPTS {
                return Err(subject.again());
            }
            continue;
        }
        at = subject.after(window, &extents, range).await?;
        cold = at >= attr.size && range.offset == 0;
        if at >= attr.size {
            break;
        }
    }
    // A fully cold file needs no origin record, because its extents name the object.
    if cold { Ok(()) } else { known.record(&subject).await }
}

/// Returns the object that a file was imported from. An evicted object does not count: once no extent references it,
/// the collector may delete it at any time.
pub(super) async fn recorded_source(subject: Subject<'_>) -> Result<Option<Origin>, TierError> {
    Ok(recorded(&subject).await?.filter(|origin| !key::is_evicted(&origin.key)))
}

/// Returns the file's source and its tier, if the object still exists unchanged.
async fn source(evictor: &Evictor<'_>, subject: Subject<'_>) -> Result<Option<(Origin, Tier)>, TierError> {
    let Some(origin) = recorded_source(subject).await? else { return Ok(None) };
    // While this session exists, the collector keeps the copy that an export saves before it replaces the source.
    evictor.session.get(subject.work).await?;
    still_there(subject.work, origin).await
}

async fn still_there(work: &Work, origin: Origin) -> Result<Option<(Origin, Tier)>, TierError> {
    let tier = match work.tier(origin.tier).await {
        Err(TierError::NoTier { .. }) => return Ok(None),
        tier => tier?,
    };
    // The record came with a clone or a copy, and nothing keeps the other filesystem's tier attached.
    if work.stores.place_of(origin.tier).await?.0.fs != work.fs {
        return Ok(None);
    }
    let meta = match tier.head(&origin.key).await {
        Ok(meta) => meta,
        Err(error) if error.is_transient() => return Err(error),
        Err(_) => return Ok(None),
    };
    let is_same = meta.is_unchanged(&origin.etag);
    // An archived object could not be recalled.
    Ok((is_same && meta.size_bytes == origin.size && !meta.archived).then_some((origin, tier)))
}

impl Eviction<'_, '_> {
    /// Evicts parts that fit into one object.
    async fn parts(&self, parts: &[Part]) -> Result<Moved, TierError> {
        let (mut done, mut changed) = (0, Vec::new());
        for part in parts {
            let Some(origin) = self.equal_source(part).await? else {
                changed.push(part);
                continue;
            };
            let replace = part.moved_to(|range| origin.location(range.offset));
            if let Some(attr) = self.subject.exchange(&self.fs, part.expect.clone(), replace.into(), None).await? {
                self.exchanged(part, &attr, 0);
                done += 1;
            }
        }
        if !changed.is_empty() {
            let (object, mut offset, done_before) = (self.upload(&changed).await?, 0, done);
            for part in changed {
                // Keep the object on an error: the exchange may have succeeded, and the file would then reference it.
                if let Some(attr) = object.exchange(self.subject, part, offset).await? {
                    self.exchanged(part, &attr, part.bytes());
                    done += 1;
                }
                offset += part.bytes();
            }
            if done == done_before {
                object.discard().await;
            }
        }
        Ok(if done == parts.len() { Moved::Done } else { Moved::LookAgain })
    }

    fn exchanged(&self, part: &Part, attr: &Attr, moved_bytes: u64) {
        self.known.exchanged(attr, None);
        self.counted.add(part.bytes(), moved_bytes);
        self.evictor.freed(part);
    }

    /// Returns the file's source, if it has the part's data.
    async fn equal_source(&self, part: &Part) -> Result<Option<&Origin>, TierError> {
        let Some((origin, tier)) = self.origin else { return Ok(None) };
        Ok((self.is_cache || self.equals(part, origin, tier).await?).then_some(origin))
    }

    /// Whether a part's hot data equals the origin's.
    async fn equals(&self, part: &Part, origin: &Origin, tier: &Tier) -> Result<bool, TierError> {
        let _turn = self.subject.work.stores.up.acquire(origin.tier, part.bytes().min(PIECE_BYTES)).await;
        for piece in Vec::from_iter(part.pieces(PIECE_BYTES)) {
            let range = piece.range;
            let (stores, object) = (&self.subject.work.stores, origin.object(range.offset));
            // As a recall would read it, which fails for damage anywhere in a block of its hashes.
            let read = match self.expected {
                Some(_) => imported::read(stores, self.expected, &object, range.len).boxed().await,
                None => tier.get_range(&origin.key, &origin.etag, range).await,
            };
            let cold = match read {
                Ok(cold) => cold,
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => return Ok(false),
            };
            let mut hot = self.subject.bytes(vec![piece]);
            if hot.next().await.transpose()?.is_none_or(|hot: Bytes| hot != cold) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn upload(&self, parts: &[&Part]) -> Result<NewObject<'_>, TierError> {
        let (Evictor { work, tier, session, .. }, len) =
            (self.evictor, parts.iter().map(|part| part.bytes()).sum::<u64>());
        let _turn = work.stores.up.acquire(*tier, len).await;
        let data = self.subject.bytes(parts.iter().flat_map(|part| part.pieces(PIECE_BYTES)).collect());
        NewObject::upload(work, session, *tier, data, len).await
    }
}
