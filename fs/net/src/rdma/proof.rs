//! The private data with which both ends of an RDMA connection prove that they are those of a TCP connection.
//! The key is exported from that connection's TLS session.
//!
//! Any user of a compute node can open a verbs device, so reaching a host's RDMA port proves nothing. The private data
//! is the host's nonce (12 bytes), the caller's nonce (12) and a keyed BLAKE3 hash (32) of the sender's side and both.

use forebay_rdma::PrivateData;
use forebay_wire::frame::rdma::Nonce;

use super::envelope::Envelope;
use crate::key::ClusterKey;
use crate::seal::{Ciphers, Side};

const CONTEXT: &str = "forebay 2026 rdma connection proof";
const SEALING_CONTEXT: &str = "forebay 2027 rdma link secret";
const NONCE_BYTES: usize = size_of::<Nonce>();

/// The nonces of one connection attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Nonces {
    pub host: Nonce,
    pub caller: Nonce,
}

pub(super) fn draw_nonce() -> Result<Nonce, String> {
    let mut nonce = Nonce::default();
    getrandom::fill(&mut nonce).map_err(|error| format!("the operating system gives no random bytes: {error}"))?;
    Ok(nonce)
}

impl Nonces {
    /// The private data that `side` sends.
    pub fn prove(&self, key: &ClusterKey, side: Side) -> PrivateData {
        let mut data = [0; size_of::<PrivateData>()];
        data[..NONCE_BYTES].copy_from_slice(&self.host);
        data[NONCE_BYTES..2 * NONCE_BYTES].copy_from_slice(&self.caller);
        data[2 * NONCE_BYTES..].copy_from_slice(self.hash(key, side).as_bytes());
        data
    }

    /// The nonces in private data, if `side` made it with this key.
    pub fn verify(data: &PrivateData, key: &ClusterKey, side: Side) -> Option<Self> {
        let (host, rest) = data.split_first_chunk()?;
        let (caller, proof) = rest.split_first_chunk()?;
        let nonces = Self { host: *host, caller: *caller };
        // `Hash` compares in constant time.
        (nonces.hash(key, side) == *proof).then_some(nonces)
    }

    /// The envelope of the link with these nonces. They give each link of a connection its own keys.
    pub fn envelope(&self, key: &ClusterKey, us: Side, is_sealed: bool) -> Envelope {
        let secret = blake3::keyed_hash(&key.derive(SEALING_CONTEXT), [self.host, self.caller].as_flattened());
        Envelope(is_sealed.then(|| Ciphers::new(secret.as_bytes(), us)))
    }

    fn hash(&self, key: &ClusterKey, side: Side) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&key.derive(CONTEXT));
        hasher.update(&[side as u8]).update(&self.host).update(&self.caller).finalize()
    }
}

#[cfg(test)]
#[path = "proof_tests.rs"]
mod tests;
