//! Assembles file data into a stripe and computes the extents that reference it.

use bytes::Bytes;
use forebay_erasure::{LayoutError, StripeLayout, compress};
use forebay_types::{ByteRange, Codec, Extent, FrameRef, Geometry, Location, StripeId, StripeRef, limits};

use crate::{Run, slices};

/// Shorter runs are not compressed. Chunks consist of whole blocks, so it would save little.
const COMPRESSED_FROM_BYTES: u64 = limits::INLINE_MAX as u64;

/// The source of padding.
static ZEROS: [u8; limits::BLOCK_BYTES] = [0; limits::BLOCK_BYTES];

/// An assembled stripe and the extents that reference it.
#[derive(Clone, Debug)]
pub struct BuiltStripe {
    /// How the stripe is divided into chunks.
    pub layout: StripeLayout,
    /// The stripe's data, padded to the layout's size.
    pub data: Bytes,
    /// The extents of each file, in the order of the input files and their runs.
    pub extents: Vec<Vec<Extent>>,
}

/// The data of a stripe as slices of the buffers that it came from.
#[derive(Clone, Debug)]
pub struct StripePieces {
    /// How the stripe is divided into chunks.
    pub layout: StripeLayout,
    /// Consecutive pieces that add up to the layout's size, padding included.
    pub pieces: Vec<Bytes>,
}

/// Builds a stripe: places each file's runs end to end, compresses them where worthwhile, and pads with zeros.
///
/// # Errors
/// There is no data, or more than a stripe can hold.
pub fn build_stripe(
    stripe: StripeId,
    geometry: Geometry,
    files: &[Vec<Run>],
    codec: Option<Codec>,
) -> Result<BuiltStripe, LayoutError> {
    let (StripePieces { layout, pieces }, extents) = build_stripe_pieces(stripe, geometry, files, codec)?;
    // Always a copy: a caller may keep the data for long, and a slice would keep its whole buffer.
    Ok(BuiltStripe { layout, data: pieces.concat().into(), extents })
}

/// [`build_stripe`] without copying the data into one buffer.
///
/// # Errors
/// There is no data, or more than a stripe can hold.
pub fn build_stripe_pieces(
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

/// A part of a run, in the form that is stored in the stripe.
struct Piece {
    range: ByteRange,
    stored: Vec<Bytes>,
    /// The codec and the stored length of each block, if compressed.
    compressed: Option<(Codec, Vec<u32>)>,
}

impl Piece {
    fn stored_bytes(&self) -> usize {
        self.stored.iter().map(Bytes::len).sum()
    }
}

/// Splits a run into compressed frames and the uncompressed ranges between them.
fn pieces(run: &Run, codec: Option<Codec>) -> Vec<Piece> {
    let Some(codec) = codec.filter(|_| run.len() >= COMPRESSED_FROM_BYTES) else {
        let range = ByteRange::new(run.file_offset, run.len());
        return vec![Piece { range, stored: run.pieces.clone(), compressed: None }];
    };
    let (mut out, len) = (Vec::<Piece>::new(), run.len() as usize);
    for start in (0..len).step_by(limits::FRAME_MAX_BYTES) {
        let end = len.min(start + limits::FRAME_MAX_BYTES);
        let part = slices(&run.pieces, start..end).expect("the range lies in the run");
        let range = ByteRange::new(run.file_offset + start as u64, (end - start) as u64);
        match (compress::compress(codec, &part), out.last_mut()) {
            (Some(frame), _) => {
                out.push(Piece { range, stored: vec![frame.stored.into()], compressed: Some((codec, frame.blocks)) });
            }
            (None, Some(last)) if last.compressed.is_none() => {
                last.range.len += range.len;
                last.stored.extend(part);
            }
            (None, _) => out.push(Piece { range, stored: part, compressed: None }),
        }
    }
    out
}

#[cfg(test)]
#[path = "build_stripe_tests.rs"]
mod tests;
