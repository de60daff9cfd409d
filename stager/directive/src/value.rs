//! Names, sizes and durations as users write them.

use forebay_types::size::{self, unit_of};
pub use forebay_types::size::{UNITS, print_size};

use crate::error::{Code, ValueError};
use crate::grammar::MAX_NAME_BYTES;

/// Largest capacity, in bytes: the largest offset a file can have.
pub const MAX_CAPACITY_BYTES: u64 = i64::MAX as u64;
/// Longest duration, in seconds: ten years of 365 days.
pub const MAX_DURATION_S: u64 = 10 * 365 * 86_400;

/// Units of durations, with their seconds.
pub const DURATION_UNITS: &[(&str, u64)] = &[("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)];

const SIZE_REMEDY: &str = "write a number and one of K M G T P (powers of 1024, as KiB) or KB MB GB TB PB, as in 20GiB";

const DURATION_REMEDY: &str = "write an integer and one of s m h d, as in 30m or 72h, at most 3650d";

fn bad(text: String, remedy: &str) -> ValueError {
    ValueError::new(Code::Value, text, remedy)
}

/// Splits leading characters of `set` from the rest.
fn split_leading(text: &str, set: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !set(c)).unwrap_or(text.len()))
}

/// Parses a capacity into bytes. It needs a unit, and may have up to three decimals.
pub fn parse_capacity(text: &str) -> Result<u64, ValueError> {
    let (digits, suffix) = split_leading(text, |c| c.is_ascii_digit());
    let decimals = suffix.strip_prefix('.').map(|rest| split_leading(rest, |c| c.is_ascii_digit()));
    let (decimals, suffix) = decimals.filter(|(decimals, _)| (1..=3).contains(&decimals.len())).unwrap_or(("", suffix));
    let unit = unit_of(suffix);
    let (false, Some(unit)) = (digits.is_empty(), unit) else {
        return Err(bad(format!("'{text}' is not a capacity"), SIZE_REMEDY));
    };
    let bytes = digits.parse::<u64>().ok().and_then(|n| n.checked_mul(unit)).filter(|n| *n <= MAX_CAPACITY_BYTES);
    let part = (format!("{decimals:0<3}").parse::<u64>().unwrap_or(0) * unit).div_ceil(1000);
    match bytes.map(|bytes| (bytes + part).min(MAX_CAPACITY_BYTES)) {
        Some(0) => Err(bad(format!("capacity '{text}' is zero"), "request at least 1K, or omit capacity=")),
        Some(bytes) => Ok(bytes),
        None => Err(bad(format!("capacity '{text}' is more than 8 EiB"), SIZE_REMEDY)),
    }
}

/// Parses a size into bytes, rounding down. Decimals are allowed, and no unit or `B` means bytes.
pub fn parse_size_bytes(text: &str) -> Result<u64, ValueError> {
    size::parse_exact(text).map_err(|cause| bad(cause, SIZE_REMEDY))
}

/// Parses a duration into seconds.
pub fn parse_duration_s(text: &str) -> Result<u64, ValueError> {
    let (digits, suffix) = split_leading(text, |c| c.is_ascii_digit());
    let unit = DURATION_UNITS.iter().find(|(unit, _)| *unit == suffix).map(|(_, seconds)| *seconds);
    let (false, Some(unit)) = (digits.is_empty(), unit) else {
        return Err(bad(format!("'{text}' is not a duration"), DURATION_REMEDY));
    };
    digits
        .parse::<u64>()
        .ok()
        .and_then(|n| n.checked_mul(unit))
        .filter(|n| *n <= MAX_DURATION_S)
        .ok_or_else(|| bad(format!("duration '{text}' is more than 3650d"), DURATION_REMEDY))
}

/// Prints a duration in its largest exact unit.
pub fn print_duration(seconds: u64) -> String {
    for (name, unit) in [("d", 86_400), ("h", 3_600), ("m", 60)] {
        if seconds != 0 && seconds.is_multiple_of(unit) {
            return format!("{}{name}", seconds / unit);
        }
    }
    format!("{seconds}s")
}

/// Checks that `name` is valid for a scratch directory, an input or a marker.
pub fn check_name(name: &str) -> Result<(), ValueError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if name.is_empty() || name.len() > MAX_NAME_BYTES || !name.chars().all(allowed) || name == "." || name == ".." {
        return Err(ValueError::new(
            Code::Name,
            format!("'{name}' is not a valid name"),
            format!("use 1 to {MAX_NAME_BYTES} letters, digits, '.', '_' and '-', and not '.' or '..'"),
        ));
    }
    Ok(())
}

/// The part of an environment variable that a name becomes: upper case, with `-` and `.` as `_`.
pub fn env_name(name: &str) -> String {
    name.chars().map(|c| if matches!(c, '-' | '.') { '_' } else { c.to_ascii_uppercase() }).collect()
}

#[cfg(test)]
#[path = "value_tests.rs"]
mod tests;
