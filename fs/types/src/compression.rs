//! Compression codecs and the per-filesystem compression setting.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// How a block is compressed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum Codec {
    /// LZ4 block format.
    Lz4,
    /// Zstandard, one Zstandard frame per block.
    Zstd,
}

/// A filesystem's compression setting for newly written data.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub enum Compression {
    /// No compression.
    None,
    /// [`Codec::Lz4`]: cheap, with negligible cost for incompressible data.
    #[default]
    Lz4,
    /// [`Codec::Zstd`]: smaller output for several times the CPU cost.
    Zstd,
}

impl Compression {
    /// All settings.
    pub const ALL: [Self; 3] = [Self::None, Self::Lz4, Self::Zstd];

    /// The codec, or `None` if compression is off.
    pub fn codec(self) -> Option<Codec> {
        match self {
            Self::None => None,
            Self::Lz4 => Some(Codec::Lz4),
            Self::Zstd => Some(Codec::Zstd),
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        })
    }
}

impl FromStr for Compression {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|known| known.to_string() == text);
        found.ok_or_else(|| format!("there is no compression '{text}': write none, lz4 or zstd"))
    }
}
