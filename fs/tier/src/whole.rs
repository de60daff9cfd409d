//! Tells from a file's first and last bytes whether it is whole, for the formats in which programs save their state.
//!
//! A file that is called cut may be deleted, so a format says that only if no program can load the file.

mod torch;

use serde::de::IgnoredAny;

/// This much of a file's end has the directory of 3,000 storages of `torch.save`.
pub const TAIL_BYTES: u32 = 256 << 10;
/// The names that are read even if nothing has cast doubt on the file, and how much of its end.
const SUFFIXES: [(&[&str], u32); 2] = [
    (&[".ckpt", ".pt", ".pth", ".pt.tar", ".pth.tar", ".npz", ".keras", ".safetensors"], TAIL_BYTES),
    (&[".npy", ".pkl", ".pickle", ".h5", ".hdf5"], 4096),
];

/// How much of a file's end is needed, if its name is that of a save.
pub fn tail_bytes(path: &str) -> Option<u32> {
    SUFFIXES.iter().find(|(suffixes, _)| suffixes.iter().any(|it| path.ends_with(it))).map(|(_, bytes)| *bytes)
}

/// What a file's format shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Shown {
    /// Nothing.
    #[default]
    Nothing,
    /// It ends too early.
    Cut,
    /// It lacks its end, unless its program has put other data behind that or can repair it.
    Unended,
    /// It ends where it should, but its program may have set the length first, or have had more to add.
    Likely,
    /// It has the end that its writer adds last.
    End,
}

/// The ends of a file.
#[derive(Clone, Copy, Debug)]
pub struct Sample<'a> {
    /// Its first [`head_bytes`].
    pub head: &'a [u8],
    /// Its last [`tail_bytes`], or [`TAIL_BYTES`].
    pub tail: &'a [u8],
    /// Its size.
    pub size_bytes: u64,
}

/// Each returns `None` for a file of another format.
const FORMATS: [fn(Sample<'_>) -> Option<Shown>; 6] = [torch::judge, safetensors, npy, hdf5, pickle, json];

/// How much of a file's start is needed, given its end.
pub fn head_bytes(tail: &[u8]) -> u32 {
    torch::pickle_bytes(tail).unwrap_or(tail.len() as u32)
}

impl Sample<'_> {
    /// Judges the file by the first format that recognises it.
    pub fn judge(self) -> Shown {
        FORMATS.iter().find_map(|format| format(self)).unwrap_or_default()
    }

    /// Another save may follow the first in a longer file.
    fn against(self, length_bytes: u64) -> Option<Shown> {
        (self.size_bytes <= length_bytes).then_some(if self.size_bytes < length_bytes {
            Shown::Cut
        } else {
            Shown::Likely
        })
    }
}

/// The length of a JSON header, and that header with the range of each tensor behind it.
fn safetensors(file: Sample<'_>) -> Option<Shown> {
    let (length, rest) = file.head.split_first_chunk()?;
    let header_bytes = usize::try_from(u64::from_le_bytes(*length)).ok()?;
    let header: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(rest.get(..header_bytes)?).ok()?;
    let data_bytes = header.values().filter_map(|tensor| tensor["data_offsets"][1].as_u64()).max()?;
    file.against(data_bytes.checked_add(8 + header_bytes as u64)?)
}

/// One line such as `{'descr': '<f4', 'fortran_order': False, 'shape': (2, 3), }`, and then the numbers or a pickle.
fn npy(file: Sample<'_>) -> Option<Shown> {
    let (length, rest) = file.head.strip_prefix(b"\x93NUMPY\x01\x00")?.split_first_chunk()?;
    let (header, data) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
    let header = str::from_utf8(header).ok()?;
    if header.contains("'|O'") {
        return if file.size_bytes == 10 + header.len() as u64 {
            Some(Shown::Cut)
        } else {
            pickle(Sample { head: data, ..file })
        };
    }
    let kind = header.split_once("'descr': '")?.1.split('\'').next()?.get(1..)?;
    let item_bytes: u64 = kind.strip_prefix(['b', 'i', 'u', 'f', 'c'])?.parse().ok()?;
    let shape = header.split_once("'shape': (")?.1.split(')').next()?;
    let mut sides = shape.split_terminator(',').map(|side| side.trim().parse().ok());
    let data_bytes = sides.try_fold(item_bytes, |bytes, side| bytes.checked_mul(side?))?;
    file.against(data_bytes.checked_add(10 + header.len() as u64)?)
}

/// The superblock has the addresses of the base, of the end, and of any driver that spreads the data over several files.
fn hdf5(file: Sample<'_>) -> Option<Shown> {
    let block = file.head.strip_prefix(b"\x89HDF\r\n\x1a\n")?;
    let address = |at: usize| Some(u64::from_le_bytes(*file.head.get(at..)?.first_chunk()?));
    let (base, driver) = match block {
        [0, _, _, _, _, 8, ..] => (24, 48),
        [2 | 3, 8, ..] => (12, 20),
        _ => return None,
    };
    if (address(base)?, address(driver)?) != (0, u64::MAX) {
        return None;
    }
    // The library refuses a shorter file, but most of its datasets may be intact.
    file.against(address(base + 16)?).map(|shown| if shown == Shown::Cut { Shown::Unended } else { shown })
}

/// The opcodes `PROTO` and `STOP`.
fn pickle(file: Sample<'_>) -> Option<Shown> {
    // Before `STOP`, the top object is noted, filled or built. A dot within data seldom follows such an opcode.
    let is_stopped = matches!(file.tail, [.., b'\x94' | b'a' | b'b' | b'e' | b's' | b'u', b'.'] | [.., b'q', _, b'.']);
    // The old format of `torch.save` has its tensors behind five pickles.
    let is_torch = file.head.starts_with(b"\x80\x02\x8a\x0a\x6c\xfc\x9c\x46");
    if !matches!(file.head, [0x80, 2..=5, ..]) || is_torch {
        return None;
    }
    if file.tail.ends_with(b".") { is_stopped.then_some(Shown::Likely) } else { Some(Shown::Unended) }
}

/// A text that does not parse need not be cut, because it may be no JSON.
fn json(file: Sample<'_>) -> Option<Shown> {
    let is_all = file.tail.len() as u64 == file.size_bytes && matches!(file.tail, [b'{' | b'[', ..]);
    (is_all && serde_json::from_slice::<IgnoredAny>(file.tail).is_ok()).then_some(Shown::Likely)
}

#[cfg(test)]
#[path = "whole_tests.rs"]
mod tests;
