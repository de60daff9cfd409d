use serde::{Deserialize, Serialize};

/// Cumulative I/O counts and latencies of a device.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct DeviceTimes {
    /// Completed writes and flushes.
    pub writes: u64,
    /// Total duration of those writes and flushes, in microseconds.
    pub write_us: u64,
    /// Completed reads.
    pub reads: u64,
    /// Total duration of those reads, in microseconds.
    pub read_us: u64,
}

/// What to do with a device that is not [blank](is_blank).
pub const NOT_BLANK_REMEDY: &str =
    "choose another device, or if nothing on it is needed, zero its first MiB (blkdiscard -f -z -l 1MiB)";

/// Filesystems, partition tables, arrays and volume managers put their headers this close to an end of a device.
const END_BYTES: usize = 1 << 20;
const SECTOR_BYTES: usize = 512;

/// Whether a block device shows no sign of use. `read` returns so many bytes from a block-aligned offset.
///
/// A blank device begins with zeros, or has only zeros and noise at both ends, as a new encrypted cloud volume has. Every
/// header has structure, so this needs no list of formats.
pub fn is_blank<B: AsRef<[u8]>, E>(size_bytes: u64, read: impl Fn(u64, usize) -> Result<B, E>) -> Result<bool, E> {
    let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let is_unwritten = |end: &[u8]| end.chunks(SECTOR_BYTES).all(|sector| is_zero(sector) || is_noise(sector));
    let start = read(0, END_BYTES)?;
    let start = start.as_ref();
    if is_zero(start) {
        return Ok(true);
    }
    // A partition table can leave most of its sector as it was.
    if start.get(510..512) == Some(&[0x55, 0xaa][..]) || !is_unwritten(start) {
        return Ok(false);
    }
    let last = size_bytes.saturating_sub(END_BYTES as u64);
    Ok(is_unwritten(read(last - last % crate::limits::BLOCK_BYTES as u64, END_BYTES)?.as_ref()))
}

/// A random sector has about 221 different bytes, and each about twice. Fewer than 1 in 10^12 miss these bounds.
fn is_noise(sector: &[u8]) -> bool {
    let mut counts = [0_u16; 256];
    sector.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    counts.iter().filter(|count| **count > 0).count() >= 180 && counts.iter().all(|count| *count <= 22)
}
