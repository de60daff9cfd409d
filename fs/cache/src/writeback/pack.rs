//! Divides dirty data into inline extents or stripes.
//!
//! A small amount goes inline into the metadata log, which takes one round trip and no stripe. More is placed end to
//! end in stripes. The pieces need not be adjacent in the file, so scattered writes share stripes.

use bytes::Bytes;
use forebay_types::limits;

use crate::WriteBuffer;

/// Data that is contiguous both in the file and in its stripe or inline extent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Offset in the file.
    pub file_offset: u64,
    /// The bytes, in pieces.
    pub pieces: Vec<Bytes>,
}

impl Run {
    /// Number of bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.len() as u64).sum()
    }

    /// Whether there are no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pieces.iter().all(Bytes::is_empty)
    }
}

/// Packed runs and where to store them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packed {
    /// Inline in the metadata, with one extent per run.
    Inline(Vec<Run>),
    /// End to end in one stripe, up to the requested stripe size.
    Stripe(Vec<Run>),
}

/// Packs a buffer: inline when all of it is at most [`limits::INLINE_MAX`], else into stripes of at most
/// `stripe_bytes` bytes of data.
///
/// One commit names all extents of a stripe, so a part has at most [`limits::EXTENTS_PER_COMMIT`] runs. If that many
/// fit inline, they stay there: each is then shorter than a reference to a stripe.
#[must_use]
pub fn pack(buffer: &WriteBuffer, stripe_bytes: usize) -> Vec<Packed> {
    let is_inline = buffer.bytes() <= limits::INLINE_MAX as u64;
    let part_bytes = if is_inline { usize::MAX } else { stripe_bytes };
    let (mut out, mut runs) = (Vec::new(), Runs::default());
    for (mut at, piece) in buffer.pieces() {
        if runs.end != at && runs.runs.len() == limits::EXTENTS_PER_COMMIT {
            out.push(runs.take(runs.bytes <= limits::INLINE_MAX));
        }
        let mut rest = piece.clone();
        while !rest.is_empty() {
            runs.append(at, rest.split_to(rest.len().min(part_bytes - runs.bytes)));
            at = runs.end;
            if runs.bytes == part_bytes {
                out.push(runs.take(false));
            }
        }
    }
    if runs.bytes > 0 {
        out.push(runs.take(is_inline));
    }
    out
}

/// The runs of one part, and where the last one ends.
#[derive(Default)]
struct Runs {
    runs: Vec<Run>,
    bytes: usize,
    end: u64,
}

impl Runs {
    fn append(&mut self, at: u64, piece: Bytes) {
        let len = piece.len();
        match self.runs.last_mut() {
            Some(run) if self.end == at => run.pieces.push(piece),
            _ => self.runs.push(Run { file_offset: at, pieces: vec![piece] }),
        }
        (self.bytes, self.end) = (self.bytes + len, at + len as u64);
    }

    fn take(&mut self, is_inline: bool) -> Packed {
        let runs = std::mem::take(self).runs;
        if is_inline { Packed::Inline(runs) } else { Packed::Stripe(runs) }
    }
}

#[cfg(test)]
#[path = "pack_tests.rs"]
mod tests;
