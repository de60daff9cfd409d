//! Cuts the unsigned chunks of an `aws-chunked` body into the pieces in which they arrive.
//!
//! `s3s` buffers a whole chunk, and the SDKs for Go and Rust send a whole body as one.

use std::collections::VecDeque;

use bytes::Bytes;

const CRLF: &[u8] = b"\r\n";
/// The longest line with a chunk's size, with the line ends around it.
const LINE_MAX_BYTES: usize = 20;

#[derive(Default)]
pub struct Splitter {
    /// The bytes since the last data.
    line: Vec<u8>,
    /// The line end that the last data still needs; empty at the start.
    gap: &'static [u8],
    /// The bytes of the chunk that are still to come.
    left: u64,
    /// Set by the final chunk and by any line that is no plain size. `s3s` judges the rest.
    is_passing: bool,
}

impl Splitter {
    fn size(&self) -> Option<u64> {
        let digits = self.line.strip_prefix(self.gap)?.strip_suffix(CRLF).filter(|digits| !digits.starts_with(b"+"))?;
        u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    }

    pub fn feed(&mut self, mut input: Bytes, out: &mut VecDeque<Bytes>) {
        while !input.is_empty() {
            if self.is_passing {
                return out.push_back(input);
            }
            if self.left > 0 {
                let data = input.split_to(self.left.min(input.len() as u64) as usize);
                self.left -= data.len() as u64;
                out.extend([[self.gap, format!("{:x}\r\n", data.len()).as_bytes()].concat().into(), data]);
                self.gap = CRLF;
                continue;
            }
            self.line.extend_from_slice(&input.split_to(1));
            if self.line.len() > self.gap.len() && self.line.ends_with(b"\n") || self.line.len() >= LINE_MAX_BYTES {
                self.left = self.size().unwrap_or(0);
                self.is_passing = self.left == 0;
                let line = std::mem::take(&mut self.line);
                out.extend(self.is_passing.then(|| line.into()));
            }
        }
    }
}

#[cfg(test)]
#[path = "chunks_tests.rs"]
mod tests;
