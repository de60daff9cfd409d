//! Encryption at rest: a filesystem's data key, the ciphers of stripes and objects, and key wrapping.
//!
//! The ciphers are those of `aws-lc-rs`. Each stripe and each object has its own subkey, from BLAKE3's key derivation.
//! The contexts here are part of the stored format, which `docs/internals/encryption.md` describes.
#![forbid(unsafe_code)]

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{self, EncryptingKey, EncryptionContext, UnboundCipherKey};
use aws_lc_rs::key_wrap::{self, AesKek, KeyWrapPadded};
use forebay_types::{StripeId, to_hex};

/// The size of a key.
pub const KEY_BYTES: usize = 32;
/// The size of the tag that follows each block of an object.
pub const TAG_BYTES: usize = 16;
const AES_BLOCK_BYTES: usize = 16;
const KEY_SIZE_FITS: &str = "AES-256 takes a key of 32 bytes";

/// The key of a filesystem's data. `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct DataKey([u8; KEY_BYTES]);

impl std::fmt::Debug for DataKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DataKey({})", self.id())
    }
}

impl DataKey {
    /// Takes a key's bytes. Returns `None` unless there are [`KEY_BYTES`] of them.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// The secret.
    pub fn bytes(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    fn derive(&self, context: &str, input: &[u8]) -> [u8; KEY_BYTES] {
        blake3::Hasher::new_derive_key(context).update(&self.0).update(input).finalize().into()
    }

    /// A public name of the key, by which a wrong one is detected.
    pub fn id(&self) -> String {
        to_hex(&self.derive("forebay 2026 data key id", &[])[..16])
    }

    /// The cipher of a stripe. A stripe id must never be used for two contents.
    pub fn stripe_cipher(&self, stripe: StripeId) -> StripeCipher {
        let subkey = self.derive("forebay 2026 stripe key", &stripe.0.to_be_bytes());
        let key = UnboundCipherKey::new(&cipher::AES_256, &subkey).and_then(EncryptingKey::ctr);
        StripeCipher(key.expect(KEY_SIZE_FITS))
    }

    /// The cipher of an object. A name must never be used for two contents.
    pub fn object_cipher(&self, name: &str) -> ObjectCipher {
        let subkey = self.derive("forebay 2026 object key", name.as_bytes());
        ObjectCipher(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &subkey).expect(KEY_SIZE_FITS)))
    }

    /// A hash in hexadecimal that tells nothing about the data without this key.
    pub fn hash(&self, data: &[u8]) -> String {
        to_hex(blake3::keyed_hash(&self.derive("forebay 2026 object name", &[]), data).as_bytes())
    }

    /// The key that wraps the secrets of the filesystem's tiers.
    pub fn secrets_key(&self) -> [u8; KEY_BYTES] {
        self.derive("forebay 2026 tier secrets", &[])
    }
}

/// AES-256-CTR over the data of one stripe. The counter is the offset divided by 16.
pub struct StripeCipher(EncryptingKey);

impl StripeCipher {
    /// Encrypts or decrypts the bytes from `offset` on.
    pub fn apply(&self, offset: u64, data: &mut [u8]) {
        let (block, skip) = (offset / AES_BLOCK_BYTES as u64, offset as usize % AES_BLOCK_BYTES);
        if skip == 0 {
            return self.apply_from(block, data);
        }
        let (head, rest) = data.split_at_mut(data.len().min(AES_BLOCK_BYTES - skip));
        let mut stream = [0; AES_BLOCK_BYTES];
        self.apply_from(block, &mut stream);
        head.iter_mut().zip(&stream[skip..]).for_each(|(byte, mask)| *byte ^= mask);
        self.apply_from(block + 1, rest);
    }

    fn apply_from(&self, block: u64, data: &mut [u8]) {
        if !data.is_empty() {
            let counter = EncryptionContext::Iv128(u128::from(block).to_be_bytes().into());
            self.0.less_safe_encrypt(data, counter).expect("CTR takes any length");
        }
    }
}

/// AES-256-GCM over the blocks of one object. The nonce is the block's index.
#[derive(Debug)]
pub struct ObjectCipher(LessSafeKey);

fn nonce(index: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&index.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

impl ObjectCipher {
    /// Encrypts a block, and returns its tag.
    #[must_use]
    pub fn encrypt(&self, index: u64, block: &mut [u8]) -> [u8; TAG_BYTES] {
        let tag = self.0.seal_in_place_separate_tag(nonce(index), Aad::empty(), block).expect("a block is small");
        tag.as_ref().try_into().expect("GCM has a tag of 16 bytes")
    }

    /// Decrypts a block that is followed by its tag. Returns `None` if it is damaged or has another key.
    pub fn decrypt<'a>(&self, index: u64, stored: &'a mut [u8]) -> Option<&'a [u8]> {
        self.0.open_in_place(nonce(index), Aad::empty(), stored).ok().map(|block| &*block)
    }
}

/// Wraps a secret of at least one byte, as in RFC 5649. Equal inputs give equal results.
pub fn wrap(key: &[u8; KEY_BYTES], secret: &[u8]) -> Vec<u8> {
    let mut wrapped = vec![0; secret.len() + 15];
    let key = AesKek::new(&key_wrap::AES_256, key).expect(KEY_SIZE_FITS);
    let len = key.wrap_with_padding(secret, &mut wrapped).expect("the secret is not empty").len();
    wrapped.truncate(len);
    wrapped
}

/// Undoes [`wrap`]. Returns `None` if the input is damaged or has another key.
pub fn unwrap(key: &[u8; KEY_BYTES], wrapped: &[u8]) -> Option<Vec<u8>> {
    let mut secret = vec![0; wrapped.len()];
    let key = AesKek::new(&key_wrap::AES_256, key).expect(KEY_SIZE_FITS);
    Some(key.unwrap_with_padding(wrapped, &mut secret).ok()?.to_vec())
}

/// Reads hexadecimal digits of either case.
pub fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |letter: u8| char::from(letter).to_digit(16);
    text.as_bytes().chunks(2).map(|pair| Some(((digit(pair[0])? << 4) | digit(*pair.get(1)?)?) as u8)).collect()
}

#[cfg(test)]
#[path = "lib_tests.rs"]
mod tests;
