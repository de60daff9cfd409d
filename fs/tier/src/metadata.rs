//! A file's mode and modification time as user metadata of its object, in the form that rclone uses on S3: `mode` is
//! `st_mode` in octal, and `mtime` is seconds since the Unix epoch with a decimal fraction.

use std::collections::BTreeMap;

use forebay_types::Timestamp;

const MODE: &str = "mode";
const MTIME: &str = "mtime";
const TYPE_BITS: u32 = 0o170_000;
const REGULAR: u32 = 0o100_000;
const NANOS: i128 = 1_000_000_000;

/// Returns the metadata of a regular file, without its set-id bits.
pub fn encode(mode: u16, mtime: Timestamp) -> BTreeMap<String, String> {
    let nanos = i128::from(mtime.secs) * NANOS + i128::from(mtime.nanos);
    let sign = if nanos < 0 { "-" } else { "" };
    BTreeMap::from([
        (MODE.to_owned(), format!("{:o}", REGULAR | u32::from(mode & 0o777))),
        (MTIME.to_owned(), format!("{sign}{}.{:09}", nanos.abs() / NANOS, nanos.abs() % NANOS)),
    ])
}

/// Returns the permission bits in an object's metadata. It also reads the decimal `st_mode` that s3fs writes.
pub fn mode(metadata: &BTreeMap<String, String>) -> Option<u16> {
    let text = metadata.get(MODE)?;
    let mut readings = [8, 10].into_iter().filter_map(|radix| u32::from_str_radix(text, radix).ok());
    readings.find(|mode| mode & TYPE_BITS == REGULAR).map(|mode| (mode & 0o777) as u16)
}

/// Returns the modification time in an object's metadata.
pub fn mtime(metadata: &BTreeMap<String, String>) -> Option<Timestamp> {
    let text = metadata.get(MTIME)?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    let size = i128::from(whole.parse::<i64>().ok()?).abs() * NANOS + i128::from(fraction);
    let nanos = if whole.starts_with('-') { -size } else { size };
    Some(Timestamp { secs: nanos.div_euclid(NANOS).try_into().ok()?, nanos: nanos.rem_euclid(NANOS) as u32 })
}

#[cfg(test)]
#[path = "metadata_tests.rs"]
mod tests;
