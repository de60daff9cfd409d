//! The erasure code, behind a trait so that a faster implementation with the same matrix can replace it.
//!
//! The matrix is the systematic Vandermonde matrix over GF(2^8) with polynomial 0x11d that `reed-solomon-erasure`
//! builds. Stored parity depends on it, so it is part of the format and pinned by a test.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use forebay_types::{Geometry, limits};
use reed_solomon_erasure::galois_8::ReedSolomon;

use crate::crc::push_block_crcs;
use crate::layout::within;

/// Each chunk is encoded in tiles of this size. Eight blocks are checksummed together.
const TILE_BYTES: usize = 8 * limits::BLOCK_BYTES;

/// Why chunks could not be encoded or rebuilt.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CodecError {
    /// The geometry is outside what Forebay supports.
    #[error("erasure code {geometry} is not supported: K must be 1 to 32 and M 0 to 8")]
    Geometry {
        /// The requested geometry.
        geometry: Geometry,
    },
    /// The number of chunks does not match the geometry.
    #[error("got {given} chunks, but {geometry} needs {wanted}")]
    Count {
        /// The geometry.
        geometry: Geometry,
        /// Number of chunks passed in.
        given: usize,
        /// Number of chunks needed.
        wanted: usize,
    },
    /// Chunks of one stripe differ in length.
    #[error("chunk {index} has {given_bytes} bytes, but the stripe's chunks have {wanted_bytes}")]
    Length {
        /// The chunk that differs.
        index: usize,
        /// Its length in bytes.
        given_bytes: usize,
        /// Length of the first chunk present, in bytes.
        wanted_bytes: usize,
    },
    /// The chunk length is zero, not a multiple of the block size, or above the limit.
    #[error("chunks of {bytes} bytes: a chunk is 1 to 64 blocks of 4096 bytes")]
    Block {
        /// The length in bytes.
        bytes: usize,
    },
    /// Fewer than k chunks are present.
    #[error("{present} chunks are left of a {geometry} stripe: at least {} are needed to rebuild it", geometry.data)]
    TooFew {
        /// The geometry.
        geometry: Geometry,
        /// Number of chunks present.
        present: usize,
    },
    /// A requested chunk index is out of range.
    #[error("chunk {index} is out of range for a {geometry} stripe, which has chunks 0 to {}", geometry.width() - 1)]
    Index {
        /// The geometry.
        geometry: Geometry,
        /// The index.
        index: usize,
    },
}

/// Computes parity and rebuilds chunks.
pub trait Codec: Send + Sync {
    /// Computes the parity chunks, in order from index k. `data` must be exactly k chunks of equal length.
    fn encode(&self, geometry: Geometry, data: &[&[u8]]) -> Result<Vec<Vec<u8>>, CodecError>;

    /// Reconstructs the missing chunks listed in `wanted` from any k present ones. `chunks` has one entry per chunk of
    /// the stripe, data first. Other missing chunks stay missing.
    fn reconstruct(&self, geometry: Geometry, chunks: &mut [Option<Bytes>], wanted: &[usize])
    -> Result<(), CodecError>;
}

/// A codec that uses `reed-solomon-erasure` and its SIMD kernels. Caches one matrix per geometry.
#[derive(Default)]
pub struct ReedSolomonCodec {
    matrices: RwLock<BTreeMap<Geometry, Arc<ReedSolomon>>>,
}

impl ReedSolomonCodec {
    /// Creates a codec. Matrices are built on first use.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// [`Codec::encode`] of data chunks in pieces, into the caller's buffers. Overwrites every byte of those.
    ///
    /// Returns the block checksums of all chunks, data first. `data_crcs` has those of all data, if they are known. The
    /// others are computed along with the parity, a tile at a time, so that each byte is loaded from memory once.
    ///
    /// # Errors
    /// The counts or lengths of the chunks do not fit the geometry.
    pub fn encode_into(
        &self,
        geometry: Geometry,
        (data, data_crcs): (&[Vec<Bytes>], Option<&[u32]>),
        parity: &mut [&mut [u8]],
    ) -> Result<Vec<Vec<u32>>, CodecError> {
        check_geometry(geometry)?;
        check_count(geometry, data.len(), usize::from(geometry.data))?;
        check_count(geometry, parity.len(), usize::from(geometry.parity))?;
        let lengths = data.iter().map(|pieces| pieces.iter().map(Bytes::len).sum::<usize>());
        let bytes = common_length(lengths.chain(parity.iter().map(|chunk| chunk.len())).enumerate())?;
        let matrix = (geometry.parity > 0).then(|| self.matrix(geometry)).transpose()?;
        let blocks = bytes / limits::BLOCK_BYTES;
        let data_crcs = data_crcs.filter(|all| all.len() == data.len() * blocks);
        let mut crcs: Vec<Vec<u32>> =
            data_crcs.iter().flat_map(|all| all.chunks(blocks)).map(<[u32]>::to_vec).collect();
        crcs.resize_with(geometry.width(), || Vec::with_capacity(blocks));
        for start in (0..bytes).step_by(TILE_BYTES) {
            let tile = start..bytes.min(start + TILE_BYTES);
            for (index, pieces) in data.iter().enumerate() {
                let (pieces, mut at) = (within(pieces, tile.clone()), start);
                if data_crcs.is_none() {
                    push_block_crcs(&pieces, &mut crcs[index]);
                }
                let Some(matrix) = &matrix else { continue };
                for piece in pieces {
                    // The first chunk overwrites the parity, and the others add to it.
                    let mut to: Vec<_> = parity.iter_mut().map(|chunk| &mut chunk[at..at + piece.len()]).collect();
                    matrix.encode_single_sep(index, piece, &mut to).expect("counts and lengths were checked above");
                    at += piece.len();
                }
            }
            for (chunk, crcs) in parity.iter().zip(&mut crcs[data.len()..]) {
                push_block_crcs(&[&chunk[tile.clone()]], crcs);
            }
        }
        Ok(crcs)
    }

    fn matrix(&self, geometry: Geometry) -> Result<Arc<ReedSolomon>, CodecError> {
        if let Some(found) = self.matrices.read().unwrap_or_else(PoisonError::into_inner).get(&geometry) {
            return Ok(Arc::clone(found));
        }
        let built = ReedSolomon::new(usize::from(geometry.data), usize::from(geometry.parity))
            .map_err(|_| CodecError::Geometry { geometry })?;
        let mut matrices = self.matrices.write().unwrap_or_else(PoisonError::into_inner);
        Ok(Arc::clone(matrices.entry(geometry).or_insert_with(|| Arc::new(built))))
    }
}

fn check_geometry(geometry: Geometry) -> Result<(), CodecError> {
    if !(1..=32).contains(&geometry.data) || geometry.parity > 8 {
        return Err(CodecError::Geometry { geometry });
    }
    Ok(())
}

fn check_count(geometry: Geometry, given: usize, wanted: usize) -> Result<(), CodecError> {
    if given != wanted {
        return Err(CodecError::Count { geometry, given, wanted });
    }
    Ok(())
}

/// Validates the lengths of the indexed chunks and returns their common length in bytes, or 0 if there are no chunks.
fn common_length(chunks: impl Iterator<Item = (usize, usize)>) -> Result<usize, CodecError> {
    let mut length = None;
    for (index, given_bytes) in chunks {
        let wanted_bytes = *length.get_or_insert(given_bytes);
        if given_bytes != wanted_bytes {
            return Err(CodecError::Length { index, given_bytes, wanted_bytes });
        }
    }
    let bytes = length.unwrap_or(0);
    if length.is_some() && (bytes == 0 || !bytes.is_multiple_of(limits::BLOCK_BYTES) || bytes > limits::CHUNK_MAX_BYTES)
    {
        return Err(CodecError::Block { bytes });
    }
    Ok(bytes)
}

impl Codec for ReedSolomonCodec {
    fn encode(&self, geometry: Geometry, data: &[&[u8]]) -> Result<Vec<Vec<u8>>, CodecError> {
        check_geometry(geometry)?;
        check_count(geometry, data.len(), usize::from(geometry.data))?;
        let bytes = common_length(data.iter().map(|chunk| chunk.len()).enumerate())?;
        let mut parity = vec![vec![0; bytes]; usize::from(geometry.parity)];
        if geometry.parity > 0 {
            self.matrix(geometry)?.encode_sep(data, &mut parity).expect("counts and lengths were checked above");
        }
        Ok(parity)
    }

    fn reconstruct(
        &self,
        geometry: Geometry,
        chunks: &mut [Option<Bytes>],
        wanted: &[usize],
    ) -> Result<(), CodecError> {
        check_geometry(geometry)?;
        check_count(geometry, chunks.len(), geometry.width())?;
        if let Some(&index) = wanted.iter().find(|&&index| index >= chunks.len()) {
            return Err(CodecError::Index { geometry, index });
        }
        let present = chunks.iter().flatten().count();
        let bytes = common_length(chunks.iter().enumerate().filter_map(|(i, c)| Some((i, c.as_ref()?.len()))))?;
        if wanted.iter().all(|&index| chunks[index].is_some()) {
            return Ok(());
        }
        if present < usize::from(geometry.data) {
            return Err(CodecError::TooFew { geometry, present });
        }
        let matrix = self.matrix(geometry)?;
        let data = usize::from(geometry.data);
        let missing_data: Vec<usize> = (0..data).filter(|&i| chunks[i].is_none()).collect();
        // Parity is computed from data, so rebuilding a parity chunk needs every missing data chunk too.
        let parity_wanted = wanted.iter().any(|&i| i >= data && chunks[i].is_none());
        let rebuilt = if missing_data.is_empty() { Vec::new() } else { rebuild_data(&matrix, chunks, bytes) };
        let at = |i: usize| rebuilt.iter().find(|(index, _)| *index == i).map(|(_, chunk)| chunk);
        let parity = if parity_wanted {
            let data_chunks: Vec<&Bytes> = (0..data).filter_map(|i| chunks[i].as_ref().or_else(|| at(i))).collect();
            let mut parity = vec![vec![0; bytes]; usize::from(geometry.parity)];
            matrix.encode_sep(&data_chunks, &mut parity).expect("every data chunk is present or was rebuilt");
            parity
        } else {
            Vec::new()
        };
        let found: Vec<(usize, Bytes)> = wanted
            .iter()
            .filter(|&&i| chunks[i].is_none())
            .filter_map(|&i| match i.checked_sub(data) {
                None => at(i).cloned().map(|chunk| (i, chunk)),
                Some(p) => parity.get(p).map(|chunk| (i, Bytes::copy_from_slice(chunk))),
            })
            .collect();
        for (index, chunk) in found {
            chunks[index] = Some(chunk);
        }
        Ok(())
    }
}

/// Reconstructs all missing data chunks and returns them with their indices. Needs at least k chunks, each `bytes`
/// long.
fn rebuild_data(matrix: &ReedSolomon, chunks: &[Option<Bytes>], bytes: usize) -> Vec<(usize, Bytes)> {
    let data = matrix.data_shard_count();
    let mut spare = data;
    let mut shards: Vec<(Vec<u8>, bool)> = Vec::with_capacity(chunks.len());
    for chunk in chunks {
        match chunk {
            // The code reads the first k chunks present; copying more of them would be wasted.
            Some(chunk) if spare > 0 => {
                spare -= 1;
                shards.push((chunk.to_vec(), true));
            }
            _ => shards.push((vec![0; bytes], false)),
        }
    }
    matrix.reconstruct_data(&mut shards).expect("counts and lengths were checked by the caller");
    let mut rebuilt = Vec::new();
    for (index, (shard, _)) in shards.into_iter().enumerate().take(data) {
        if chunks[index].is_none() {
            rebuilt.push((index, Bytes::from(shard)));
        }
    }
    rebuilt
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;
