//! Uploads one large file from all hosts.
//!
//! The file's host begins a multipart upload, gives its parts out as shares ([`crate::spread`]), and completes or aborts
//! it. Every part is read from the same version of the file, so a part that is sent twice has the same bytes. A sender
//! also hashes its part, and those are the hashes of the file's blocks.
//!
//! The file's host holds no memory or request slot meanwhile, because the parts may be waiting for them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use forebay_object::{ObjectMeta, PutOptions, Tier};
use forebay_tier::hashes::{Hashes, PartHash, hash_part};
use forebay_tier::pieces::pieces;
use forebay_types::{Attr, ByteRange, TierId};
use forebay_wire::tier::TierError;
use futures::stream::TryStreamExt;
use serde::{Deserialize, Serialize};

use crate::lock;
use crate::spread::{self, Queue};
use crate::task::{FileProgress, Work};
use crate::transfer::{PIECE_BYTES, Subject};

/// The version of a file to upload, and its destination.
pub(super) struct LargeFile<'a> {
    pub subject: Subject<'a>,
    pub attr: Attr,
    pub tier: TierId,
    pub key: &'a str,
    pub part_bytes: u64,
}

/// The settings that all parts of an upload share.
#[derive(Serialize, Deserialize)]
pub(crate) struct Parts {
    pub tier: TierId,
    key: String,
    upload_id: String,
    /// The file's path in messages.
    shown: String,
    attr: Attr,
    /// Set on the file's host when a part has failed.
    #[serde(skip)]
    failed: Arc<AtomicBool>,
}

/// A part to send.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Part {
    index: usize,
    pub range: ByteRange,
}

/// A part that the store has accepted.
#[derive(Serialize, Deserialize)]
pub(crate) struct SentPart {
    part: Part,
    receipt: String,
    hash: PartHash,
}

impl LargeFile<'_> {
    /// Writes the object. Returns it and the file's hashes.
    pub async fn upload(
        &self,
        tier: &Tier,
        options: &PutOptions,
        counted: &FileProgress<'_>,
    ) -> Result<(ObjectMeta, Hashes), TierError> {
        let (work, key, size_bytes, part_bytes) = (self.subject.work, self.key, self.attr.size, self.part_bytes);
        let upload = work.retry(|| tier.begin_spread(key, options)).await?;
        let (sent, failed) = (Mutex::new(Vec::<SentPart>::new()), Arc::new(AtomicBool::new(false)));
        let job = Parts {
            tier: self.tier,
            key: key.to_owned(),
            upload_id: upload.id().to_owned(),
            shown: self.subject.path.to_owned(),
            attr: self.attr,
            failed: failed.clone(),
        };
        let count = size_bytes.div_ceil(part_bytes) as usize;
        let cut = |queue: Queue<Part>| async move {
            for index in 0..count {
                let offset = index as u64 * part_bytes;
                queue.push(Part { index, range: ByteRange::new(offset, part_bytes.min(size_bytes - offset)) }).await;
            }
            Ok::<(), TierError>(())
        };
        let collect = |done: Option<SentPart>| match done {
            Some(done) => {
                counted.add(done.part.range.len, 0);
                lock(&sent).push(done);
            }
            None => failed.store(true, Ordering::Relaxed),
        };
        spread::run(work, job, &collect, cut).await?;
        let sent = std::mem::take(&mut *lock(&sent));
        let Some((receipts, hashes)) = assemble(sent, count, size_bytes) else {
            return Err(TierError::Verify { url: tier.url(key), reason: "a part has not been sent".to_owned() });
        };
        // A part's extents may come in several pages, and only the first is known to be of this version.
        let (now, _) = work.retry(|| self.subject.look(ByteRange::new(0, 1))).await?;
        if now.version != self.attr.version {
            return Err(self.subject.again());
        }
        Ok((upload.complete(receipts, size_bytes).await?, hashes))
    }
}

/// Returns the receipts in order and the file's hashes, if each of `count` parts has been sent.
fn assemble(mut sent: Vec<SentPart>, count: usize, size_bytes: u64) -> Option<(Vec<String>, Hashes)> {
    sent.sort_by_key(|sent| sent.part.index);
    if !sent.iter().map(|sent| sent.part.index).eq(0..count) {
        return None;
    }
    let (receipts, hashes): (Vec<String>, Vec<PartHash>) =
        sent.into_iter().map(|sent| (sent.receipt, sent.hash)).unzip();
    Some((receipts, Hashes::of_parts(size_bytes, hashes)?))
}

impl Parts {
    /// Whether the upload can no longer be completed.
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    /// Sends a part from this host. Returns `None` if another attempt cannot help.
    pub async fn send(&self, work: &Work, part: Part) -> Option<SentPart> {
        let sent = work.retry(|| self.attempt(work, part)).await;
        sent.inspect_err(|error| tracing::debug!(%error, "a part of an upload has failed")).ok()
    }

    async fn attempt(&self, work: &Work, part: Part) -> Result<SentPart, TierError> {
        let tier = work.tier(self.tier).await?;
        let _turn = work.stores.up.acquire(self.tier, part.range.len).await;
        let subject = Subject { work, path: &self.shown, ino: self.attr.ino };
        let (now, extents) = subject.look(part.range).await?;
        if now.version != self.attr.version {
            return Err(TierError::Verify { url: tier.url(&self.key), reason: "its file has changed".to_owned() });
        }
        let data: Vec<_> = subject.bytes(pieces(&extents, part.range, PIECE_BYTES)).try_collect().await?;
        let hash = hash_part(part.range.offset, &data);
        let receipt = tier.put_part(&self.key, &self.upload_id, part.index, data).await?;
        work.task.change(|account| account.moved(part.range.len));
        Ok(SentPart { part, receipt, hash })
    }
}
