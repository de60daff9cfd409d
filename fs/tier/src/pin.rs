//! The version of a whole source, as a digest that changes if any object's key, size or ETag does, or a mode,
//! a symlink or a directory.

use forebay_types::Uuid;

/// An order-independent digest of a set of objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pin {
    sum: u128,
    objects: u64,
}

impl Pin {
    /// Adds an object. `key` is relative to the source.
    pub fn add(&mut self, key: &str, size_bytes: u64, etag: &str) {
        let mut hasher = blake3::Hasher::new();
        for part in [key.as_bytes(), etag.as_bytes()] {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        hasher.update(&size_bytes.to_le_bytes());
        let mut first = [0; 16];
        first.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        // A sum does not depend on the order and, unlike XOR, does not cancel duplicates.
        self.sum = self.sum.wrapping_add(u128::from_le_bytes(first));
        self.objects += 1;
    }

    /// Adds a fact about the entry `key` other than its contents.
    pub fn add_detail(&mut self, key: &str, detail: std::fmt::Arguments<'_>) {
        // No object has this size.
        self.add(key, u64::MAX, &detail.to_string());
    }

    /// Returns the digest of the objects added so far.
    pub fn digest(&self) -> Uuid {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.sum.to_le_bytes());
        hasher.update(&self.objects.to_le_bytes());
        let mut digest = [0; 16];
        digest.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Uuid(digest)
    }
}

#[cfg(test)]
#[path = "pin_tests.rs"]
mod tests;
