//! The body of a `GetObject`. Its last bytes come only if all are of one version of the file.

use std::ops::Range;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use tokio::sync::mpsc;

use crate::error::Result;
use crate::files::PIECE_BYTES;
use crate::files::source::Source;

pub struct Download {
    source: Source,
    start: u64,
    rest: Range<u64>,
    /// The checksum of what has been read, if the file may grow meanwhile.
    sent: Option<Digest>,
}

/// Reads the start of `rest`.
async fn read(source: &Source, rest: &mut Range<u64>, sum: Option<&mut Digest>) -> Result<Vec<Bytes>> {
    let len = (PIECE_BYTES - rest.start % PIECE_BYTES).min(rest.end - rest.start);
    let pieces = if len == 0 { Vec::new() } else { source.read(rest.start, len).await? };
    rest.start += len;
    if let Some(sum) = sum {
        pieces.iter().for_each(|piece| sum.update(piece));
    }
    Ok(pieces)
}

impl Download {
    /// With `may_grow`, a program may append to a file that a mount has written, as to a log.
    pub fn new(source: Source, range: Range<u64>, may_grow: bool) -> Self {
        let sent = (may_grow && source.object.record.etag.is_none()).then(|| Digest::new(CrcAlgorithm::Crc64Nvme));
        Self { source, start: range.start, rest: range, sent }
    }

    pub async fn next(&mut self) -> Result<Vec<Bytes>> {
        let pieces = read(&self.source, &mut self.rest, self.sent.as_mut()).await?;
        if self.rest.is_empty()
            && let Err(changed) = self.source.need_unchanged().await
            && !self.has_only_grown().await?
        {
            return Err(changed);
        }
        Ok(pieces)
    }

    /// No attribute tells an append from a longer rewrite, so this reads the range again.
    async fn has_only_grown(&self) -> Result<bool> {
        let (Some(sent), opened) = (&self.sent, &self.source.object.attr) else { return Ok(false) };
        if self.source.bucket.getattr(opened.ino).await?.size <= opened.size {
            return Ok(false);
        }
        let (mut rest, mut present) = (self.start..self.rest.end, Digest::new(CrcAlgorithm::Crc64Nvme));
        while !rest.is_empty() {
            read(&self.source, &mut rest, Some(&mut present)).await?;
        }
        Ok(present.finalize() == sent.finalize())
    }

    /// Sends `pieces` and the rest. An error cuts the connection, so the client sees that the body is short.
    pub async fn send(mut self, mut pieces: Vec<Bytes>, to: mpsc::Sender<s3s::S3Result<Bytes>>) {
        loop {
            for piece in pieces {
                if to.send(Ok(piece)).await.is_err() {
                    return;
                }
            }
            if self.rest.is_empty() {
                return;
            }
            let next = tokio::select! {
                next = self.next() => next,
                () = to.closed() => return,
            };
            pieces = match next {
                Ok(pieces) => pieces,
                Err(error) => return drop(to.send(Err(error.into())).await),
            };
        }
    }
}
