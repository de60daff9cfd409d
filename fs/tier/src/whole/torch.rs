//! Tells whether a file of `torch.save` is whole.
//!
//! It is a ZIP archive of `data.pkl` and then the tensors' storages, `data/0`, `data/1` and so on. An exception, as from a
//! signal handler, still ends the archive, so the end alone proves nothing.

use std::collections::HashSet;

use super::{Sample, Shown};

/// The first bytes of a ZIP archive.
const START: &[u8] = b"PK\x03\x04";
/// The most of `data.pkl` that is searched, which is far more than 3,000 tensors need.
const HEAD_BYTES_MAX: u32 = 1 << 20;

/// The name below the top folder, and the size, of each entry in the archive's directory.
fn entries(tail: &[u8]) -> Vec<(&str, u32)> {
    let entry = |at: usize| {
        let (header, rest) = tail[at..].split_first_chunk::<46>().filter(|it| it.0.starts_with(b"PK\x01\x02"))?;
        let name = rest.get(..u16::from_le_bytes([header[28], header[29]]).into())?;
        Some((str::from_utf8(name).ok()?.split_once('/')?.1, u32::from_le_bytes(*header[24..].first_chunk()?)))
    };
    (0..tail.len()).filter(|at| tail[*at] == b'P').filter_map(entry).collect()
}

/// How much of its start has `data.pkl`, if the archive's directory begins with that.
pub fn pickle_bytes(tail: &[u8]) -> Option<u32> {
    let &("data.pkl", size) = entries(tail).first()? else { return None };
    Some(size.saturating_add(1024).min(HEAD_BYTES_MAX))
}

/// The end of any other archive, such as NumPy's, shows nothing.
pub fn judge(Sample { head, tail, .. }: Sample<'_>) -> Option<Shown> {
    if !head.starts_with(START) {
        return None;
    }
    // The record that ends an archive has 22 bytes, and a comment may follow it.
    if !tail.windows(22).rev().take(1 << 16).any(|end| end.starts_with(b"PK\x05\x06")) {
        return Some(Shown::Cut);
    }
    let entries = entries(tail);
    let storages: HashSet<usize> = entries.iter().filter_map(|it| it.0.strip_prefix("data/")?.parse().ok()).collect();
    Some(match entries.first() {
        Some(&("data.pkl", _)) => {
            let lacking = (0..).find(|number| !storages.contains(number))?;
            if needs(head, lacking) { Shown::Cut } else { Shown::End }
        }
        // Only what the archive's writer adds when it closes.
        Some(&("version", _)) if entries.len() <= 3 && tail.starts_with(START) => Shown::Cut,
        _ if storages.is_empty() => Shown::Nothing,
        // Its directory begins before the tail.
        _ => Shown::End,
    })
}

/// Whether a pickle refers to a storage: it has the end of the tuple `(..., "NUMBER", device, length)` as a persistent id.
fn needs(head: &[u8], storage: usize) -> bool {
    let number = storage.to_string();
    let key = [&b"X"[..], &(number.len() as u32).to_le_bytes(), number.as_bytes()].concat();
    let is_reference = |mut rest: &[u8]| {
        let mut kinds = Vec::new();
        while let Some((&opcode, after)) = rest.split_first().filter(|_| kinds.len() < 4) {
            let (kind, bytes) = match (opcode, after) {
                (b'q', _) => (None, 1),
                (b'r', _) => (None, 4),
                (b'X', [length, 0, 0, 0, ..]) => (Some(b'X'), 4 + usize::from(*length)),
                (b'h', _) => (Some(b'X'), 1),
                (b'j', _) => (Some(b'X'), 4),
                (b'K', _) => (Some(b'K'), 1),
                (b'M', _) => (Some(b'K'), 2),
                (b'J', _) => (Some(b'K'), 4),
                (0x8a, [length, ..]) => (Some(b'K'), 1 + usize::from(*length)),
                _ => (Some(opcode), 0),
            };
            kinds.extend(kind);
            rest = after.get(bytes..).unwrap_or_default();
        }
        kinds == b"XKtQ"
    };
    head.windows(key.len()).enumerate().any(|(at, found)| found == key && is_reference(&head[at + key.len()..]))
}
