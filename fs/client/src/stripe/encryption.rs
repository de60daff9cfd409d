//! Encrypts and decrypts the stripes of an encrypted filesystem.
//!
//! The cipher comes after compression, and before parity and checksums. It keeps sizes and offsets, so hosts rebuild and
//! scrub without a key. The node's read cache holds what the drives do.

use bytes::Bytes;
use forebay_crypto::{DataKey, StripeCipher};
use forebay_direct::{BufferPool, PoolBuffer};
use forebay_types::{FsId, StripeRef};

use crate::stripe::Stripes;
use crate::{ClientError, Filesystem};

/// The key of a filesystem. It is fetched on first use, so that commands which move no data work without it.
pub(crate) struct LazyKey {
    fs: FsId,
    key: tokio::sync::OnceCell<DataKey>,
}

impl LazyKey {
    pub fn new(fs: FsId) -> Self {
        Self { fs, key: tokio::sync::OnceCell::new() }
    }
}

/// Appends pieces that begin at `offset` of their stripe to a buffer, encrypted or decrypted.
pub(crate) fn append_ciphered(buffer: &mut PoolBuffer, cipher: &StripeCipher, offset: usize, pieces: &[Bytes]) {
    let mut len = 0;
    for piece in pieces {
        buffer.unfilled()[len..len + piece.len()].copy_from_slice(piece);
        len += piece.len();
    }
    BufferPool::global().count_copy(len);
    cipher.apply(offset as u64, &mut buffer.unfilled()[..len]);
    buffer.advance(len);
}

impl Stripes {
    /// `None` unless the filesystem is encrypted.
    pub async fn data_key(&self) -> Result<Option<&DataKey>, ClientError> {
        let Some(LazyKey { fs, key }) = self.key.as_deref() else { return Ok(None) };
        if let Some(key) = key.get() {
            return Ok(Some(key));
        }
        let fetch = || async { Ok::<_, ClientError>(self.cluster.data_keys(*fs).await?[0].clone()) };
        Box::pin(key.get_or_try_init(fetch)).await.map(Some)
    }

    /// Whether the data on the drives is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    /// Turns consecutive pieces of a stripe, as the drives have them, into file data.
    pub async fn decrypt(&self, at: StripeRef, pieces: Vec<Bytes>) -> Result<Vec<Bytes>, ClientError> {
        let Some(key) = self.data_key().await? else { return Ok(pieces) };
        let mut buffer = BufferPool::global().take(pieces.iter().map(Bytes::len).sum());
        append_ciphered(&mut buffer, &key.stripe_cipher(at.stripe), at.offset as usize, &pieces);
        Ok(vec![buffer.freeze()])
    }
}

impl Filesystem {
    /// Whether its data is encrypted at rest.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.stripes.is_encrypted()
    }

    /// Fetches the key of an encrypted filesystem now, instead of with the first read or write.
    pub async fn load_key(&self) -> Result<(), ClientError> {
        self.stripes.data_key().await.map(drop)
    }
}
