//! AES-256-GCM for chunks, which travel outside TLS. `docs/internals/sealing.md` describes the formats and the reasons.
//!
//! A [`Cipher`] serves one direction of one connection or link. Both ends count its records, and the count is the nonce.
//! So a record opens only once, and only in its place. A cipher cannot be cloned or set back.

pub(crate) mod records;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

/// The most bytes in a record.
pub(crate) const RECORD_BYTES: usize = 256 << 10;
/// A key seals at most 64 GiB. TLS 1.3 allows about 360.
const RECORDS_PER_KEY: u64 = 1 << 18;
pub(crate) const TAG_BYTES: usize = 16;
const FITS: &str = "the lengths are within AES-GCM's limits";

pub(crate) type Tag = [u8; TAG_BYTES];

/// One end of a connection or link. What it makes is useless as the other end's.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(crate) enum Side {
    Caller = b'C',
    Host = b'H',
}

/// Data that the peer has not sealed for this place. Its connection or link must end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("encrypted chunk data was altered or repeated on its way: check the network")]
pub(crate) struct Altered;

/// Seals or opens a sequence of records. After a failure to open, the destination holds nothing that may be used.
pub(crate) struct Cipher {
    secret: [u8; 32],
    key: LessSafeKey,
    records: u64,
}

fn key(secret: &[u8; 32], generation: u64) -> LessSafeKey {
    let key = blake3::keyed_hash(secret, &generation.to_le_bytes());
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_bytes()).expect(FITS))
}

impl Cipher {
    /// Only one cipher may ever seal with a secret.
    pub fn new(secret: [u8; 32]) -> Self {
        Self { key: key(&secret, 0), secret, records: 0 }
    }

    fn next(&mut self) -> (&LessSafeKey, Nonce) {
        if self.records > 0 && self.records.is_multiple_of(RECORDS_PER_KEY) {
            self.key = key(&self.secret, self.records / RECORDS_PER_KEY);
        }
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.records.to_le_bytes());
        self.records += 1;
        (&self.key, Nonce::assume_unique_for_key(nonce))
    }

    /// Seals `from` into `to`, which is as long. No peer may be able to write there: the tag covers what is read back.
    pub fn seal(&mut self, from: &[u8], to: &mut [u8]) -> Tag {
        let ((key, nonce), mut tag) = (self.next(), Tag::default());
        key.seal_out_of_place_scatter(nonce, Aad::empty(), from, to, &[], &mut tag).expect(FITS);
        tag
    }

    pub fn seal_in_place(&mut self, data: &mut [u8]) -> Tag {
        let (key, nonce) = self.next();
        key.seal_in_place_separate_tag(nonce, Aad::empty(), data).expect(FITS).as_ref().try_into().expect(FITS)
    }

    /// Opens `from` into `to`, which is as long. No peer may be able to write to `from`: it is read twice.
    pub fn open(&mut self, from: &[u8], tag: &[u8], to: &mut [u8]) -> Result<(), Altered> {
        let (key, nonce) = self.next();
        key.open_separate_gather(nonce, Aad::empty(), from, tag, to).map_err(|_| Altered)
    }

    pub fn open_in_place(&mut self, data: &mut [u8], tag: &[u8]) -> Result<(), Altered> {
        let (key, nonce) = self.next();
        key.open_in_place_separate_tag(nonce, Aad::empty(), tag, data).map(drop).map_err(|_| Altered)
    }
}

/// The two directions of a connection or link.
pub(crate) struct Ciphers {
    pub sending: Cipher,
    pub receiving: Cipher,
}

impl Ciphers {
    /// `secret` must belong to this connection or link alone.
    pub fn new(secret: &[u8; 32], us: Side) -> Self {
        let of = |sender: Side| Cipher::new(blake3::keyed_hash(secret, &[sender as u8]).into());
        match us {
            Side::Caller => Self { sending: of(Side::Caller), receiving: of(Side::Host) },
            Side::Host => Self { sending: of(Side::Host), receiving: of(Side::Caller) },
        }
    }
}

#[cfg(test)]
#[path = "seal_tests.rs"]
mod tests;
