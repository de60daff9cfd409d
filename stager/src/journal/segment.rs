//! The format of the journal's copy in the cluster.
//!
//! A *generation* is a full copy, segment 0, followed by segments with changes. A segment is a version byte and a zstd
//! frame. The frame holds entries: a key's length, the key, a value's length or `u32::MAX` for a deletion, and the value.
//! Lengths are 32 bits, little-endian. A segment is cut into files that fit into a metadata shard's log, so it needs no
//! space on the drives. Their names are `<generation>.<segment>.<part>.<parts>`.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::limits::INLINE_MAX;

use super::Changes;

const VERSION: u8 = 1;
const DELETED: u32 = u32::MAX;

/// The name of a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Name {
    pub generation: u64,
    segment: u64,
    part: u64,
    parts: u64,
}

impl Name {
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let [generation, segment, part, parts] = numbers[..] else { return None };
        Some(Self { generation, segment, part, parts })
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.{}.{}", self.generation, self.segment, self.part, self.parts)
    }
}

/// Returns the files of a segment.
pub(super) fn encode(generation: u64, segment: u64, changes: &Changes) -> std::io::Result<Vec<(Name, Bytes)>> {
    use std::io::Write;
    let mut frame = zstd::Encoder::new(vec![VERSION], 1)?;
    frame.include_checksum(true)?;
    for (key, value) in changes {
        let length = value.as_ref().map_or(DELETED, |value| value.len() as u32);
        for piece in
            [&(key.len() as u32).to_le_bytes(), &key[..], &length.to_le_bytes(), value.as_deref().unwrap_or_default()]
        {
            frame.write_all(piece)?;
        }
    }
    let bytes = Bytes::from(frame.finish()?);
    let parts = bytes.len().div_ceil(INLINE_MAX) as u64;
    let file = |(part, piece)| (Name { generation, segment, part, parts }, bytes.slice_ref(piece));
    Ok((0..).zip(bytes.chunks(INLINE_MAX)).map(file).collect())
}

/// Adds a segment's entries to `changes`.
pub(super) fn decode(bytes: &[u8], changes: &mut Changes) -> Result<(), String> {
    let Some((&VERSION, frame)) = bytes.split_first() else {
        return Err(format!(
            "it has format {:?}, this program knows {VERSION}: use the program that wrote it",
            bytes.first()
        ));
    };
    let plain = zstd::decode_all(frame).map_err(|error| error.to_string())?;
    let mut rest = plain.as_slice();
    while !rest.is_empty() {
        let mut field = || {
            let (length, after) = rest.split_first_chunk()?;
            let length = Some(u32::from_le_bytes(*length)).filter(|length| *length != DELETED);
            let (field, after) = after.split_at_checked(length.unwrap_or(0) as usize)?;
            rest = after;
            Some(length.map(|_| field.to_vec()))
        };
        let (Some(Some(key)), Some(value)) = (field(), field()) else { return Err("an entry is cut off".into()) };
        changes.insert(key, value);
    }
    Ok(())
}

/// Returns the segments of the newest generation that has a full copy, as far as they are complete, in order.
pub(super) fn newest(names: &[Name]) -> Vec<Vec<Name>> {
    let mut segments = BTreeMap::<(u64, u64), Vec<Name>>::new();
    for name in names {
        segments.entry((name.generation, name.segment)).or_default().push(*name);
    }
    segments.retain(|_, parts| parts.len() as u64 == parts[0].parts);
    segments.values_mut().for_each(|parts| parts.sort());
    let Some(&(generation, _)) = segments.keys().rfind(|(_, segment)| *segment == 0) else { return Vec::new() };
    (0..).map_while(|segment| segments.remove(&(generation, segment))).collect()
}

#[cfg(test)]
#[path = "segment_tests.rs"]
mod tests;
