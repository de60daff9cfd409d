//! Parsing of human-readable sizes.

/// Parses a size such as `64GiB`, `1.5TB` or `4096` into bytes. Units go up to `PiB`, in any letter case. The error message shows the expected form.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let bad = || format!("'{text}' is not a size: give a number and a unit, as in 64GiB");
    let split = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let number: f64 = text[..split].parse().map_err(|_| bad())?;
    let suffix = text[split..].to_ascii_uppercase();
    let power = suffix.chars().next().and_then(|letter| "KMGTP".find(letter)).map(|at| at as u32 + 1);
    let unit: u64 = match (power, &suffix[power.map_or(0, |_| 1)..]) {
        (None, "" | "B") => 1,
        (Some(power), "" | "IB") => 1024_u64.pow(power),
        (Some(power), "B") => 1000_u64.pow(power),
        _ => return Err(bad()),
    };
    let bytes = number * unit as f64;
    if bytes.is_finite() && (0.0..9e18).contains(&bytes) { Ok(bytes as u64) } else { Err(bad()) }
}

#[cfg(test)]
#[path = "size_tests.rs"]
mod tests;
