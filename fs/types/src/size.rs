//! Sizes as people write them.

/// The most digits after the point.
const DECIMALS_MAX: usize = 18;

/// Units of sizes as Slurm reads them, in lower case, with their bytes: a bare letter is a power of 1024.
pub const UNITS: &[(&str, u64)] = &[
    ("k", 1 << 10),
    ("kib", 1 << 10),
    ("kb", 1_000),
    ("m", 1 << 20),
    ("mib", 1 << 20),
    ("mb", 1_000_000),
    ("g", 1 << 30),
    ("gib", 1 << 30),
    ("gb", 1_000_000_000),
    ("t", 1 << 40),
    ("tib", 1 << 40),
    ("tb", 1_000_000_000_000),
    ("p", 1 << 50),
    ("pib", 1 << 50),
    ("pb", 1_000_000_000_000_000),
];

/// Returns the bytes of one of the [`UNITS`], in any letter case.
pub fn unit_of(suffix: &str) -> Option<u64> {
    UNITS.iter().find(|(unit, _)| suffix.eq_ignore_ascii_case(unit)).map(|(_, bytes)| *bytes)
}

/// Parses a size into bytes, rounding down. Decimals are allowed, and no unit or `B` means bytes. An error is the cause,
/// without a remedy.
pub fn parse_exact(text: &str) -> Result<u64, String> {
    let (number, suffix) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let unit = if suffix.is_empty() || suffix.eq_ignore_ascii_case("b") { Some(1) } else { unit_of(suffix) };
    let shape_ok = !whole.is_empty() && !fraction.contains('.') && !number.ends_with('.');
    let (true, Some(unit)) = (shape_ok, unit) else {
        return Err(format!("'{text}' is not a size"));
    };
    let overflow = || format!("size '{text}' is more than 16 EiB");
    if fraction.len() > DECIMALS_MAX {
        return Err(format!("size '{text}' has more than {DECIMALS_MAX} decimals"));
    }
    let scale = 10u128.pow(fraction.len() as u32);
    let parts = if fraction.is_empty() { 0 } else { fraction.parse::<u128>().map_err(|_| overflow())? };
    let whole = u128::from(whole.parse::<u64>().map_err(|_| overflow())?);
    let bytes = whole * u128::from(unit) + parts * u128::from(unit) / scale;
    u64::try_from(bytes).map_err(|_| overflow())
}

/// Parses the size of a command or an option, such as `64GiB`, `1.5TB` or `4096`, into bytes. It takes what
/// [`parse_exact`] does, and also numbers such as `+5`, `.5` and `5.`. The error message shows the expected form.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let unsigned = text.trim_prefix('+');
    let (number, unit) =
        unsigned.split_at(unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let is_number = !fraction.contains('.') && whole.len() + fraction.len() > 0;
    let bytes = parse_exact(&format!("0{whole}.{fraction:0<DECIMALS_MAX$.DECIMALS_MAX$}{unit}")).ok();
    // Sizes become file offsets, which are signed.
    let bytes = bytes.filter(|bytes| is_number && i64::try_from(*bytes).is_ok());
    bytes.ok_or_else(|| format!("'{text}' is not a size: give a number and a unit, as in 64GiB"))
}

/// Prints a size in its shortest exact form, or in bytes if no unit divides it.
pub fn print_size(bytes: u64) -> String {
    const PRINTED: [(&str, u64); 10] = [
        ("PiB", 1 << 50),
        ("TiB", 1 << 40),
        ("GiB", 1 << 30),
        ("MiB", 1 << 20),
        ("KiB", 1 << 10),
        ("PB", 1_000_000_000_000_000),
        ("TB", 1_000_000_000_000),
        ("GB", 1_000_000_000),
        ("MB", 1_000_000),
        ("KB", 1_000),
    ];
    PRINTED
        .iter()
        .filter(|(_, unit)| bytes != 0 && bytes.is_multiple_of(*unit))
        .map(|(name, unit)| (bytes / unit, name))
        .min()
        .map_or_else(|| format!("{bytes}B"), |(n, name)| format!("{n}{name}"))
}

#[cfg(test)]
#[path = "size_tests.rs"]
mod tests;
