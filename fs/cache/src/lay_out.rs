//! How bytes of files lie in a stripe, and what names them there.

use bytes::Bytes;
use forebay_erasure::{LayoutError, StripeLayout, compress};
use forebay_types::{ByteRange, Codec, Extent, FrameRef, Geometry, Location, StripeId, StripeRef, limits};

use crate::{Run, join};

/// Runs of fewer bytes are not compressed: stripes are of whole blocks of each chunk, so little would be won.
const COMPRESSED_FROM_BYTES: u64 = limits::INLINE_MAX as u64;

/// The source of padding.
static ZEROS: [u8; limits::BLOCK_BYTES] = [0; limits::BLOCK_BYTES];

/// What is put into a stripe, and what names it in each file.
#[derive(Clone, Debug)]
pub struct Laid {
    /// How the stripe is cut.
    pub layout: StripeLayout,
    /// Its data, as many bytes as the layout has.
    pub data: Bytes,
    /// For each file, in the order in which they came, what its bytes are named by, in the order of its runs.
    pub extents: Vec<Vec<Extent>>,
}

/// The data of a stripe as slices of the buffers that it came from.
#[derive(Clone, Debug)]
pub struct StripePieces {
    /// How the stripe is cut.
    pub layout: StripeLayout,
    /// One after the other, as many bytes as the layout has, padding included.
    pub pieces: Vec<Bytes>,
}

/// Each file's runs end to end, compressed where that is worth it, and zeros where there is nothing.
///
/// # Errors
/// No bytes, or more than a stripe can have.
pub fn lay_out(
    stripe: StripeId,
    geometry: Geometry,
    files: &[Vec<Run>],
    codec: Option<Codec>,
) -> Result<Laid, LayoutError> {
    let (StripePieces { layout, pieces }, extents) = lay_out_pieces(stripe, geometry, files, codec)?;
    // Always a copy: a caller may keep the data for long, and a slice would keep its whole buffer.
    Ok(Laid { layout, data: pieces.concat().into(), extents })
}

/// [`lay_out`] without copying the data together.
///
/// # Errors
/// No bytes, or more than a stripe can have.
pub fn lay_out_pieces(
    stripe: StripeId,
    geometry: Geometry,
    files: &[Vec<Run>],
    codec: Option<Codec>,
) -> Result<(StripePieces, Vec<Vec<Extent>>), LayoutError> {
    let files: Vec<Vec<Piece>> =
        files.iter().map(|runs| runs.iter().flat_map(|run| pieces(run, codec)).collect()).collect();
    let sizes: Vec<usize> = files.iter().map(|pieces| pieces.iter().map(Piece::stored_bytes).sum()).collect();
    let (layout, offsets) = StripeLayout::for_several(geometry, &sizes)?;
    let (mut data, mut end) = (Vec::new(), 0);
    let mut placed: Vec<(u32, usize, Vec<Piece>)> =
        offsets.into_iter().zip(files).enumerate().map(|(n, (offset, pieces))| (offset, n, pieces)).collect();
    let mut extents = vec![Vec::new(); placed.len()];
    placed.sort_unstable_by_key(|(offset, ..)| *offset);
    for (offset, n, pieces) in placed {
        data.extend(zeros(offset - end));
        end = offset;
        for piece in pieces {
            let at = StripeRef { stripe, geometry, chunk_bytes: layout.chunk_bytes, offset: end };
            end += piece.stored_bytes() as u32;
            data.extend(piece.stored);
            let location = match piece.compressed {
                None => Location::Stripe(at),
                Some((codec, blocks)) => {
                    let (frame_bytes, blocks) = (piece.range.len as u32, blocks.into());
                    Location::Compressed(FrameRef { at, codec, frame_bytes, blocks, offset: 0 })
                }
            };
            extents[n].push(Extent { range: piece.range, location });
        }
    }
    data.extend(zeros(layout.data_bytes() - end));
    Ok((StripePieces { layout, pieces: data }, extents))
}

fn zeros(len: u32) -> impl Iterator<Item = Bytes> {
    let len = len as usize;
    (0..len).step_by(ZEROS.len()).map(move |at| Bytes::from_static(&ZEROS[..ZEROS.len().min(len - at)]))
}

/// A part of a run, as it is put into a stripe.
struct Piece {
    range: ByteRange,
    stored: Vec<Bytes>,
    /// How, and how many of the stored bytes each block takes.
    compressed: Option<(Codec, Vec<u32>)>,
}

impl Piece {
    fn stored_bytes(&self) -> usize {
        self.stored.iter().map(Bytes::len).sum()
    }
}

/// A run in frames, and as it is between those.
fn pieces(run: &Run, codec: Option<Codec>) -> Vec<Piece> {
    let plain = |offset, stored: Vec<Bytes>| {
        let len = stored.iter().map(|bytes| bytes.len() as u64).sum();
        Piece { range: ByteRange::new(offset, len), stored, compressed: None }
    };
    let Some(codec) = codec.filter(|_| run.len() >= COMPRESSED_FROM_BYTES) else {
        return vec![plain(run.file_offset, run.pieces.clone())];
    };
    let whole = join(run.pieces.clone());
    let mut out: Vec<Piece> = Vec::new();
    for start in (0..whole.len()).step_by(limits::FRAME_MAX_BYTES) {
        let part = whole.slice(start..whole.len().min(start + limits::FRAME_MAX_BYTES));
        let offset = run.file_offset + start as u64;
        match (compress::compress(codec, &part), out.last_mut()) {
            (Some(frame), _) => out.push(Piece {
                range: ByteRange::new(offset, part.len() as u64),
                stored: vec![frame.stored.into()],
                compressed: Some((codec, frame.blocks)),
            }),
            (None, Some(last)) if last.compressed.is_none() => {
                last.range.len += part.len() as u64;
                last.stored.push(part);
            }
            (None, _) => out.push(plain(offset, vec![part])),
        }
    }
    out
}

#[cfg(test)]
#[path = "lay_out_tests.rs"]
mod tests;
