//! Reads a manifest in pieces, one entry at a time. The manifest of a million files is larger than a daemon's memory
//! budget.

use super::{Attributes, DirectoryEntry, FileEntry, SymlinkEntry};

/// Maximum size of one entry, and of everything outside the lists.
const PART_MAX_BYTES: usize = 64 << 10;

/// An entry of one of a manifest's lists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// An entry of `files`.
    File(FileEntry),
    /// An entry of `directories`.
    Directory(DirectoryEntry),
    /// An entry of `symlinks`.
    Symlink(SymlinkEntry),
    /// An entry of `attributes`.
    Attributes(Attributes),
    /// A file that only an earlier delivery had.
    Earlier(FileEntry),
    /// An entry of `unfinished`.
    Unfinished(String),
}

/// Splits the JSON text of a manifest into the entries of its lists and the rest.
#[derive(Debug, Default)]
pub struct Reader {
    /// 1 inside the document, 2 inside a list, more inside an entry.
    depth: u32,
    in_string: bool,
    escaped: bool,
    /// The last string outside the lists. Inside a list, that is its key.
    key: Vec<u8>,
    header: Vec<u8>,
    entry: Vec<u8>,
    is_invalid: bool,
}

impl Reader {
    /// Reads the next piece of the text, and passes each complete entry to `take`.
    pub fn feed(&mut self, piece: &[u8], mut take: impl FnMut(Record)) {
        for &byte in piece {
            let (before, was_in_string) = (self.depth, self.in_string);
            self.scan(byte);
            let is_path = before == 2 && (was_in_string || self.in_string) && self.key == b"unfinished";
            if is_path || before.max(self.depth) > 2 {
                self.entry.push(byte);
            } else if before.min(self.depth) < 2 {
                self.header.push(byte);
            }
            if (before, self.depth) == (3, 2) || (is_path && !self.in_string) {
                match self.record() {
                    Ok(Some(record)) => take(record),
                    Ok(None) => {}
                    Err(_) => self.is_invalid = true,
                }
                self.entry.clear();
            }
            self.is_invalid |= self.entry.len().max(self.header.len()) > PART_MAX_BYTES;
            if self.is_invalid {
                return;
            }
        }
    }

    /// Whether the text is already known not to be a manifest.
    #[must_use]
    pub fn is_invalid(&self) -> bool {
        self.is_invalid
    }

    /// Whether the text begins as every manifest does, as far as it goes. A crash can leave zeros in place of data.
    #[must_use]
    pub fn begins_like_manifest(&self) -> bool {
        let text = self.header.iter().filter(|byte| !byte.is_ascii_whitespace() && **byte != 0);
        text.zip(br#"{"version""#).all(|(found, wanted)| found == wanted)
    }

    /// Returns the document with empty lists, or nothing if an entry was invalid.
    #[must_use]
    pub fn header(&self) -> &[u8] {
        if self.is_invalid { &[] } else { &self.header }
    }

    fn scan(&mut self, byte: u8) {
        if self.in_string {
            self.in_string = self.escaped || byte != b'"';
            self.escaped = !self.escaped && byte == b'\\';
            if self.in_string && self.depth == 1 {
                self.key.push(byte);
            }
            return;
        }
        match byte {
            b'"' => {
                self.in_string = true;
                if self.depth == 1 {
                    self.key.clear();
                }
            }
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    fn record(&self) -> serde_json::Result<Option<Record>> {
        Ok(Some(match self.key.as_slice() {
            b"files" => Record::File(serde_json::from_slice(&self.entry)?),
            b"earlier" => Record::Earlier(serde_json::from_slice(&self.entry)?),
            b"unfinished" => Record::Unfinished(serde_json::from_slice(&self.entry)?),
            b"directories" => Record::Directory(serde_json::from_slice(&self.entry)?),
            b"symlinks" => Record::Symlink(serde_json::from_slice(&self.entry)?),
            b"attributes" => Record::Attributes(serde_json::from_slice(&self.entry)?),
            _ => return Ok(None),
        }))
    }
}
