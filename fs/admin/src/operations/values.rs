//! Parsers of the values that several operations take.

use anyhow::Context;
use nix::unistd::{Group, User};

use crate::operations::UsageError;

/// Parses `HOST[:PORT]`, and adds the default port if there is none.
pub fn host(text: &str) -> Result<String, String> {
    let invalid = || format!("'{text}' is not an address: write HOST or HOST:PORT, as in storage1 or [fd00::1]:7440");
    forebay_net::host_address(text.trim()).ok_or_else(invalid)
}

/// Parses a size into bytes. It takes every form that `--capacity` does.
pub fn size(text: &str) -> Result<u64, String> {
    forebay_directive::parse_size_bytes(text)
        .or_else(|error| forebay_types::parse_size(text).map_err(|_| error.to_string()))
}

/// Parses a duration with a unit into seconds.
pub fn duration(text: &str) -> Result<u64, String> {
    forebay_directive::parse_duration_s(text).map_err(|error| error.to_string())
}

/// Parses a number of seconds, or a duration with a unit.
pub fn seconds(text: &str) -> Result<u64, String> {
    text.parse().or_else(|_| duration(text))
}

fn account_id(
    what: &'static str,
    given: &str,
    find: impl FnOnce(&str) -> nix::Result<Option<u32>>,
) -> anyhow::Result<u32> {
    if let Ok(number) = given.parse() {
        return Ok(number);
    }
    let found = find(given).with_context(|| format!("look up {what} {given}"))?;
    Ok(found.ok_or_else(|| UsageError::Unknown { what, name: given.into() })?)
}

/// Resolves a user, given as a number or as a name on this machine.
pub fn uid(given: &str) -> anyhow::Result<u32> {
    account_id("user", given, |name| User::from_name(name).map(|found| found.map(|user| user.uid.as_raw())))
}

/// Resolves a group, given as a number or as a name on this machine.
pub fn gid(given: &str) -> anyhow::Result<u32> {
    account_id("group", given, |name| Group::from_name(name).map(|found| found.map(|group| group.gid.as_raw())))
}
