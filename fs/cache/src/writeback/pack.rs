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
#[must_use]
pub fn pack(buffer: &WriteBuffer, stripe_bytes: usize) -> Vec<Packed> {
    if buffer.is_empty() {
        return Vec::new();
    }
    if buffer.bytes() <= limits::INLINE_MAX as u64 {
        let mut runs = Runs::default();
        buffer.pieces().for_each(|(at, piece)| runs.append(at, piece.clone()));
        return vec![Packed::Inline(runs.take())];
    }
    let mut out = Vec::new();
    let mut runs = Runs::default();
    let mut room = stripe_bytes;
    for (mut at, piece) in buffer.pieces() {
        let mut rest = piece.clone();
        while !rest.is_empty() {
            let part = rest.split_to(rest.len().min(room));
            room -= part.len();
            let next = at + part.len() as u64;
            runs.append(at, part);
            at = next;
            if room == 0 {
                out.push(Packed::Stripe(runs.take()));
                room = stripe_bytes;
            }
        }
    }
    let rest = runs.take();
    if !rest.is_empty() {
        out.push(Packed::Stripe(rest));
    }
    out
}

/// Runs, and where the last one ends.
#[derive(Default)]
struct Runs {
    runs: Vec<Run>,
    end: u64,
}

impl Runs {
    fn append(&mut self, at: u64, piece: Bytes) {
        let end = at + piece.len() as u64;
        match self.runs.last_mut() {
            Some(run) if self.end == at => run.pieces.push(piece),
            _ => self.runs.push(Run { file_offset: at, pieces: vec![piece] }),
        }
        self.end = end;
    }

    fn take(&mut self) -> Vec<Run> {
        std::mem::take(&mut self.runs)
    }
}

#[cfg(test)]
#[path = "pack_tests.rs"]
mod tests;
