//! Bounds-checked helpers for reading and writing the kernel's structures.
//!
//! Integers are in native byte order, since the kernel and the daemon run on the same machine.

use bytes::{Buf, Bytes};

/// The request ended in the middle of a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Short {
    /// The field being read.
    pub field: &'static str,
}

/// A cursor over a request. Slices read from it share the request's memory.
pub(super) struct Reader {
    rest: Bytes,
}

impl Reader {
    pub fn new(bytes: Bytes) -> Self {
        Self { rest: bytes }
    }

    /// The next `len` bytes.
    pub fn take(&mut self, len: usize, field: &'static str) -> Result<Bytes, Short> {
        if self.rest.len() < len {
            return Err(Short { field });
        }
        Ok(self.rest.split_to(len))
    }

    fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], Short> {
        let array = self.rest.first_chunk::<N>().copied().ok_or(Short { field })?;
        self.rest.advance(N);
        Ok(array)
    }

    pub fn u16(&mut self, field: &'static str) -> Result<u16, Short> {
        self.array(field).map(u16::from_ne_bytes)
    }

    pub fn u32(&mut self, field: &'static str) -> Result<u32, Short> {
        self.array(field).map(u32::from_ne_bytes)
    }

    pub fn u64(&mut self, field: &'static str) -> Result<u64, Short> {
        self.array(field).map(u64::from_ne_bytes)
    }

    pub fn i64(&mut self, field: &'static str) -> Result<i64, Short> {
        self.array(field).map(i64::from_ne_bytes)
    }

    /// Skips padding or unused fields.
    pub fn skip(&mut self, len: usize, field: &'static str) -> Result<(), Short> {
        if self.rest.len() < len {
            return Err(Short { field });
        }
        self.rest.advance(len);
        Ok(())
    }

    /// Reads a NUL-terminated string, without the NUL.
    pub fn text(&mut self, field: &'static str) -> Result<Bytes, Short> {
        let end = self.rest.iter().position(|byte| *byte == 0).ok_or(Short { field })?;
        let text = self.rest.split_to(end);
        self.rest.advance(1);
        Ok(text)
    }

    /// Bytes not read yet.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }
}

/// Appends integers to a buffer.
pub(super) trait Put {
    fn u16(&mut self, value: u16) -> &mut Self;
    fn u32(&mut self, value: u32) -> &mut Self;
    fn u64(&mut self, value: u64) -> &mut Self;
    fn zeros(&mut self, count: usize) -> &mut Self;
}

impl Put for Vec<u8> {
    fn u16(&mut self, value: u16) -> &mut Self {
        self.extend_from_slice(&value.to_ne_bytes());
        self
    }

    fn u32(&mut self, value: u32) -> &mut Self {
        self.extend_from_slice(&value.to_ne_bytes());
        self
    }

    fn u64(&mut self, value: u64) -> &mut Self {
        self.extend_from_slice(&value.to_ne_bytes());
        self
    }

    fn zeros(&mut self, count: usize) -> &mut Self {
        self.resize(self.len() + count, 0);
        self
    }
}
