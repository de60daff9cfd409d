//! How administrators name a drive.

use std::path::PathBuf;
use std::str::FromStr;

use forebay_types::parse_size;

/// A drive named on the command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DriveSpec {
    /// A file or a block device.
    pub path: PathBuf,
    /// Size in bytes, or 0 to use the size of the block device.
    pub size_bytes: u64,
}

impl FromStr for DriveSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (path, size) = match text.rsplit_once(':') {
            Some((path, size)) => (path, parse_size(size)?),
            None => (text, 0),
        };
        if path.is_empty() {
            return Err(format!(
                "'{text}' names no drive: give PATH:SIZE for a file, as in /data/d1:64GiB, or a device"
            ));
        }
        Ok(Self { path: path.into(), size_bytes: size })
    }
}

#[cfg(test)]
#[path = "spec_tests.rs"]
mod tests;
