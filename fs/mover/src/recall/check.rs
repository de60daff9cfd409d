//! Compares a recalled file with the hash in its manifest.
//!
//! The last cold part of a file is exchanged only after the comparison, so a recall that stops at any point leaves no
//! hot file unchecked. The shard refuses any other part that has become the last one. After a mismatch the file's extents
//! name the object again, and its record says that the object is damaged. No range of such a file is recalled until the
//! whole object matches.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_client::{Filesystem, Written};
use forebay_tier::evict;
use forebay_tier::expected::{self, Expected};
use forebay_tier::export::{Digest, PartDigest, PartHash, digest_of_parts};
use forebay_tier::pieces::pieces;
use forebay_tier::recall::{Part, cold_bytes, part_bytes, plan};
use forebay_tier::share::{BYTES_MAX, cut};
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, Location, ObjectRef};
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};

use super::OriginTracker;
use crate::transfer::{PIECE_BYTES, Subject};

/// Pieces of a file that are hashed concurrently.
const CONCURRENCY: usize = 4;

/// The hashes of a large file's pieces, by offset.
pub(super) type PieceHashes = BTreeMap<u64, PartHash>;

/// Reads the record that an import has left on a file.
pub(crate) async fn expected(subject: Subject<'_>, attr: &Attr) -> Result<Option<Expected>, TierError> {
    if !attr.xattrs {
        return Ok(None);
    }
    let get = |fs: Filesystem| async move { fs.getxattr(&Cred::ROOT, subject.ino, expected::XATTR.as_bytes()).await };
    match subject.work.on_fs(subject.path, get).await {
        Ok(value) => Ok(Expected::decode(&value)),
        Err(TierError::Filesystem { errno: Errno::NoData, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes a file's record, with an exchange of no extents, which leaves the change time alone.
pub(crate) async fn expect(subject: Subject<'_>, expected: &Expected) -> Result<Attr, TierError> {
    let record = Some((expected::XATTR.into(), expected.encode().into()));
    let set =
        |fs: Filesystem| async move { fs.mover().exchange(subject.ino, Vec::new(), Written::default(), record).await };
    subject.work.on_fs(subject.path, set).await
}

/// Checks a file that still has cold data of its object, because an export would give wrong bytes a new hash.
pub(crate) async fn need_sound_source(subject: Subject<'_>, attr: &Attr) -> Result<(), TierError> {
    if attr.cold_bytes == 0 {
        return Ok(());
    }
    let Some(expected) = expected(subject, attr).await? else { return Ok(()) };
    let Some(last) = last_cold_part(subject, ByteRange::new(0, attr.size), &expected).await? else { return Ok(()) };
    let check = Check::new(subject, expected, &last);
    let (attr, extents) = subject.look(ByteRange::new(0, 1)).await?;
    let known = OriginTracker::from(OriginTracker::origin_of(&subject, &attr, &extents).await?);
    check.file(None, &PieceHashes::new(), &known).await.map(drop)
}

/// Returns the last part that a recall of `range` would fetch from the `expected` object.
pub(super) async fn last_cold_part(
    subject: Subject<'_>,
    range: ByteRange,
    expected: &Expected,
) -> Result<Option<Part>, TierError> {
    let part_bytes = part_bytes(subject.work.stores.geometry().await?);
    let mut end = range.end();
    while end > range.offset {
        let piece = ByteRange::between(range.offset.max((end - 1) / BYTES_MAX * BYTES_MAX), end);
        let extents: Vec<_> = subject.look(piece).await?.1.iter().filter_map(|extent| extent.clip(piece)).collect();
        if let Some(last) = plan(&extents, part_bytes).into_iter().rfind(|part| expected.describes(part)) {
            return Ok(Some(last));
        }
        end = piece.offset;
    }
    Ok(None)
}

/// Whether a recall of `extents`, whose last cold part is `last`, must check the file. A reader's recalls overlap, so the
/// one that reaches the end of the object may find some of the others unfinished. A piece leaves that to the task's host.
pub(super) fn is_due(attr: &Attr, extents: &[Extent], last: &Part, is_piece: bool) -> bool {
    let elsewhere = attr.cold_bytes.saturating_sub(cold_bytes(extents));
    elsewhere == 0 || (!is_piece && last.range.end() >= last.object.object_bytes && elsewhere <= BYTES_MAX)
}

/// BLAKE3 of a whole file that is in memory.
pub(super) fn digest(data: &[u8]) -> String {
    let mut digest = Digest::default();
    digest.update(data);
    digest.text()
}

/// Hashes one of the pieces that [`cut`] makes of a whole file.
pub(super) async fn hash_piece(subject: Subject<'_>, piece: ByteRange) -> Result<PartHash, TierError> {
    let mut digest = PartDigest::at(piece.offset);
    Contents::File(subject, None).read(piece, &mut |bytes| digest.update(bytes)).await?;
    Ok(digest.finish())
}

/// What is hashed.
#[derive(Clone, Copy)]
enum Contents<'a> {
    /// A file, and a cold range of it that has been fetched already.
    File(Subject<'a>, Option<(ByteRange, &'a Bytes)>),
    /// An object, from its start.
    Object(Subject<'a>, &'a ObjectRef),
}

impl Contents<'_> {
    async fn read(self, range: ByteRange, take: &mut (dyn FnMut(&[u8]) + Send)) -> Result<(), TierError> {
        let (subject, extents) = match self {
            Self::File(subject, None) => (subject, subject.look(range).await?.1),
            Self::File(subject, Some((fetched, data))) => {
                let (mut extents, own) =
                    (Vec::new(), Extent { range: fetched, location: Location::Inline(data.clone()) });
                let around = [ByteRange::between(0, fetched.offset), ByteRange::between(fetched.end(), u64::MAX)];
                for side in around.into_iter().filter_map(|side| side.intersect(range)) {
                    extents.extend(subject.look(side).await?.1.iter().filter_map(|extent| extent.clip(side)));
                }
                extents.insert(extents.partition_point(|extent| extent.range.offset < fetched.offset), own);
                (subject, extents)
            }
            Self::Object(subject, object) => (subject, vec![whole_object(object)]),
        };
        let mut data = subject.bytes(pieces(&extents, range, PIECE_BYTES));
        while let Some(bytes) = data.try_next().await? {
            take(&bytes);
        }
        Ok(())
    }

    /// BLAKE3 of the first `size` bytes. Reads only the pieces that are not `known`.
    async fn digest(self, size: u64, known: &PieceHashes) -> Result<String, TierError> {
        let whole = ByteRange::new(0, size);
        if size <= BYTES_MAX {
            let mut digest = Digest::default();
            self.read(whole, &mut |bytes| digest.update(bytes)).await?;
            return Ok(digest.text());
        }
        let hash = |piece: ByteRange| {
            let hashing = async move {
                if let Some(hash) = known.get(&piece.offset) {
                    return Ok(*hash);
                }
                let mut digest = PartDigest::at(piece.offset);
                self.read(piece, &mut |bytes| digest.update(bytes)).await.map(|()| digest.finish())
            };
            hashing.boxed()
        };
        let hashes: Vec<_> = stream::iter(cut(whole)).map(hash).buffered(CONCURRENCY).try_collect().boxed().await?;
        Ok(digest_of_parts(&hashes).unwrap_or_default())
    }
}

fn whole_object(object: &ObjectRef) -> Extent {
    Extent { range: ByteRange::new(0, object.object_bytes), location: Location::Object(object.clone()) }
}

/// The comparison of one file.
pub(super) struct Check<'a> {
    subject: Subject<'a>,
    expected: Expected,
    /// The file's object, from its start.
    object: ObjectRef,
}

/// The state of a file whose object is sound.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Checked {
    /// Its hot data stays.
    Kept,
    /// Its hot data was wrong, so it is cold again.
    Discarded,
}

impl<'a> Check<'a> {
    /// `part` is a part of the file that `expected` describes.
    pub fn new(subject: Subject<'a>, expected: Expected, part: &Part) -> Self {
        Self { subject, expected, object: ObjectRef { offset: 0, ..part.object.clone() } }
    }

    /// Compares the file with its hash. Fails if its object is damaged.
    pub async fn file(
        &self,
        fetched: Option<(ByteRange, &Bytes)>,
        hashes: &PieceHashes,
        known: &OriginTracker,
    ) -> Result<Checked, TierError> {
        let found = Contents::File(self.subject, fetched).digest(self.object.object_bytes, hashes).await?;
        if found == self.expected.blake3 {
            return Ok(Checked::Kept);
        }
        self.object(known).await
    }

    /// Compares the object with its hash, because the file differs from it or has differed. If the object is sound, a
    /// user has written to the file, or a read has gone wrong, or the object has been repaired.
    pub async fn object(&self, known: &OriginTracker) -> Result<Checked, TierError> {
        let Self { subject, expected, .. } = self;
        let damaged = self.is_damaged().await?;
        if damaged && !expected.damaged {
            let error = self.error().await;
            tracing::warn!(%error, "an imported object is damaged");
            known.exchanged(&expect(*subject, &Expected { damaged, ..expected.clone() }).await?, None);
        }
        let checked = self.discard(known, damaged).await?;
        if damaged {
            return Err(self.error().await);
        }
        if expected.damaged {
            known.exchanged(&expect(*subject, &Expected { damaged, ..expected.clone() }).await?, None);
        } else if checked == Checked::Discarded {
            let object = &self.object.key;
            tracing::warn!(?object, "wrong bytes were read from an object that is sound now; they are fetched again");
        }
        Ok(checked)
    }

    async fn is_damaged(&self) -> Result<bool, TierError> {
        let Self { subject, expected, object } = self;
        Ok(Contents::Object(*subject, object).digest(object.object_bytes, &PieceHashes::new()).await?
            != expected.blake3)
    }

    async fn error(&self) -> TierError {
        match self.subject.work.tier(self.object.tier).await {
            Ok(tier) => expected::damaged(tier.url(&self.object.key)),
            Err(error) => error,
        }
    }

    /// Points the file's hot data back at the object. If a user may have written to the file, that applies only to
    /// data that equals the damaged object.
    async fn discard(&self, known: &OriginTracker, is_damaged: bool) -> Result<Checked, TierError> {
        let (subject, source) = (self.subject, whole_object(&self.object));
        let (fs, mut checked) = (subject.work.filesystem().await?, Checked::Kept);
        for piece in cut(source.range) {
            let (_, extents) = subject.look(piece).await?;
            // After the extents, because they may have come in several replies.
            let (attr, _) = subject.look(ByteRange::new(0, 1)).await?;
            let is_unwritten = attr.sealed || known.is_at(&attr);
            if is_unwritten {
                checked = Checked::Discarded;
            }
            let extents: Vec<Extent> = extents.iter().filter_map(|extent| extent.clip(piece)).collect();
            // A user's write is an extent of its own, and must not keep its neighbours hot.
            let together = if is_unwritten { usize::MAX } else { 1 };
            for evict::Part { range, expect } in extents.chunks(together).flat_map(evict::plan) {
                let Some(cold) = source.clip(range) else { continue };
                if !(is_unwritten || (is_damaged && self.equals(&expect, range).await?)) {
                    continue;
                }
                match subject.exchange(&fs, expect, cold.into(), None).await? {
                    Some(attr) => known.exchanged(&attr, None),
                    None => return Err(subject.again()),
                }
            }
        }
        Ok(checked)
    }

    /// Whether the data of `extents`, which cover `range`, equals the object's.
    async fn equals(&self, extents: &[Extent], range: ByteRange) -> Result<bool, TierError> {
        let (mut hot, mut cold) = (Digest::default(), Digest::default());
        let mut data = self.subject.bytes(pieces(extents, range, PIECE_BYTES));
        while let Some(bytes) = data.try_next().await? {
            hot.update(&bytes);
        }
        Contents::Object(self.subject, &self.object).read(range, &mut |bytes| cold.update(bytes)).await?;
        Ok(hot.text() == cold.text())
    }
}
