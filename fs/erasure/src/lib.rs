//! Encodes user data into the chunks of a stripe, and decodes it again.
//!
//! [`Codec`] computes parity and reconstructs lost chunks, [`crc`] has the per-block CRC32C, [`compress`] has
//! compression, and [`StripeLayout`] maps a stripe's bytes to pieces of its chunks. The crate uses no drive, network or
//! clock.
//!
//! Invariants:
//!
//! * All chunks of a stripe have the same length, a multiple of [`forebay_types::limits::BLOCK_BYTES`].
//! * Parity depends only on geometry and data, so every member of a cluster computes the same bytes.
//! * The caller verifies chunks before passing them to [`Codec::reconstruct`], because the code cannot detect
//!   corruption.
#![deny(unsafe_code)]

mod codec;
pub mod compress;
pub mod crc;
mod layout;

pub use codec::{Codec, CodecError, ReedSolomonCodec};
pub use layout::{LayoutError, Piece, StripeLayout};
