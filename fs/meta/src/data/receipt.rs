//! The MAC (`seal`) on a drive's receipt for a durable chunk. Drives sign and shards verify with one key derived from
//! the cluster key, so a client cannot forge a receipt without the cluster key.

use std::sync::Arc;

use forebay_types::{DriveId, StripeId};
use forebay_wire::chunk::Receipt;

const CONTEXT: &str = "forebay receipt v1";

/// The keys of a cluster's receipts. The first one signs, and a receipt signed by any of them is valid.
#[derive(Clone)]
pub struct ReceiptKey(Arc<dyn Fn() -> Vec<[u8; 32]> + Send + Sync>);

impl ReceiptKey {
    /// Derives the key from the cluster key.
    pub fn derive(cluster_key: &[u8]) -> Self {
        let key = blake3::derive_key(CONTEXT, cluster_key);
        Self(Arc::new(move || vec![key]))
    }

    /// Follows a rotation: derives a key from each of `cluster_keys`, which returns at least one, at every use. Only a
    /// leader checks receipts, before it proposes an entry, so replicas need not agree on the keys.
    pub fn following(cluster_keys: impl Fn() -> Vec<[u8; 32]> + Send + Sync + 'static) -> Self {
        Self(Arc::new(move || cluster_keys().iter().map(|key| blake3::derive_key(CONTEXT, key)).collect()))
    }

    /// Creates a signed receipt for a durable chunk of `chunk_bytes` bytes.
    pub fn sign_receipt(&self, drive: DriveId, stripe: StripeId, index: u8, chunk_bytes: u32) -> Receipt {
        Receipt { drive, stripe, index, chunk_bytes, seal: seal(&(self.0)()[0], drive, stripe, index, chunk_bytes) }
    }

    /// Verifies a receipt signed by [`Self::sign_receipt`].
    pub fn check_receipt(&self, receipt: &Receipt) -> bool {
        (self.0)().iter().any(|key| {
            let want = seal(key, receipt.drive, receipt.stripe, receipt.index, receipt.chunk_bytes);
            // Compare in constant time, so that timing does not reveal how many bytes were right.
            want.iter().zip(&receipt.seal).fold(0, |diff, (a, b)| diff | (a ^ b)) == 0
        })
    }
}

fn seal(key: &[u8; 32], drive: DriveId, stripe: StripeId, index: u8, chunk_bytes: u32) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new_keyed(key);
    hasher.update(&drive.0.to_be_bytes());
    hasher.update(&stripe.to_bytes());
    hasher.update(&[index]);
    hasher.update(&chunk_bytes.to_be_bytes());
    let mut seal = [0; 16];
    seal.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    seal
}

impl std::fmt::Debug for ReceiptKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReceiptKey(..)")
    }
}

#[cfg(test)]
#[path = "receipt_tests.rs"]
mod tests;
