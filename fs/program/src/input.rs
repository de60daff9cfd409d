//! Reads a file that a user has named, which may be huge, a device or an endless pipe.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Reads a whole file. Fails with [`ErrorKind::FileTooLarge`] as soon as it has read more than `limit_mib`.
pub fn read_limited(path: &Path, limit_mib: u64) -> io::Result<Vec<u8>> {
    let (limit, mut bytes) = (limit_mib << 20, Vec::new());
    File::open(path)?.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        let text = format!("it is larger than the limit of {limit_mib} MiB ({limit} bytes)");
        return Err(io::Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}
