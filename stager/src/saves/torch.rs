//! Tells whether a file of `torch.save` is whole.
//!
//! It is a ZIP archive of `data.pkl` and then the tensors' storages, `data/0`, `data/1` and so on. An exception, as from a
//! signal handler, still ends the archive, so the end alone proves nothing.

use std::collections::HashSet;

/// The usual ends of its name.
pub const SUFFIXES: [&str; 3] = [".ckpt", ".pt", ".pth"];
/// Its first bytes.
pub const START: &[u8] = b"PK\x03\x04";
/// This much of its end has the directory of 3,000 storages. Of a larger archive, only the last record is checked.
pub const TAIL_BYTES: u32 = 256 << 10;
/// The most of `data.pkl` that is searched, which is far more than that many tensors need.
const HEAD_BYTES_MAX: u32 = 1 << 20;

/// What the end of a file shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// It is cut.
    Cut,
    /// Nothing is missing, as far as can be known.
    Whole,
    /// It is cut if its first bytes [need](needs) this storage.
    Lacks {
        /// The lowest number that no storage has.
        storage: usize,
        /// How many bytes to search.
        head_bytes: u32,
    },
}

/// The name below the top folder, and the size, of each entry in the archive's directory.
fn entries(tail: &[u8]) -> Vec<(&str, u32)> {
    let entry = |at: usize| {
        let (header, rest) = tail[at..].split_first_chunk::<46>().filter(|it| it.0.starts_with(b"PK\x01\x02"))?;
        let name = rest.get(..u16::from_le_bytes([header[28], header[29]]).into())?;
        Some((str::from_utf8(name).ok()?.split_once('/')?.1, u32::from_le_bytes(*header[24..].first_chunk()?)))
    };
    (0..tail.len()).filter(|at| tail[*at] == b'P').filter_map(entry).collect()
}

/// Judges the last [`TAIL_BYTES`] of a file that begins with [`START`].
pub fn end_of(tail: &[u8]) -> End {
    // The archive has no comment, so the record that ends it has 22 bytes.
    if !tail.last_chunk::<22>().is_some_and(|end| end.starts_with(b"PK\x05\x06")) {
        return End::Cut;
    }
    let entries = entries(tail);
    let storages: HashSet<usize> = entries.iter().filter_map(|it| it.0.strip_prefix("data/")?.parse().ok()).collect();
    match entries.first() {
        Some(&("data.pkl", size)) => End::Lacks {
            storage: (0..).find(|number| !storages.contains(number)).unwrap_or_default(),
            head_bytes: size.saturating_add(1024).min(HEAD_BYTES_MAX),
        },
        // Only what the archive's writer adds when it closes.
        Some(&("version", _)) if entries.len() <= 3 && tail.starts_with(START) => End::Cut,
        _ => End::Whole,
    }
}

/// Whether a pickle refers to a storage: it has the end of the tuple `(..., "NUMBER", device, length)` as a persistent id.
pub fn needs(head: &[u8], storage: usize) -> bool {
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

#[cfg(test)]
#[path = "torch_tests.rs"]
mod tests;
