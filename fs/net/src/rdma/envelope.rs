//! The messages and payloads of a link, sealed unless the fabric is trusted.
//!
//! Each message is one record of the link's [`Ciphers`]. A payload that RDMA moves separately has a key of its own, which
//! travels with its tags inside its message. So it fits no other message, and any task can seal it.

use bytes::Bytes;
use forebay_direct::BufferPool;
use forebay_wire::frame::rdma::{MESSAGE_BYTES, Seal};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::payload::Payload;
use crate::seal::{Altered, Cipher, Ciphers, RECORD_BYTES, TAG_BYTES};

/// A payload in more buffers is copied into one, so that its tags fit into a message.
const BUFFERS_MAX: usize = 64;

/// Why a message cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(transparent)]
    Altered(#[from] Altered),
    #[error(transparent)]
    Decode(#[from] forebay_wire::DecodeError),
}

/// One end of a link. It has no ciphers if the link is clear.
pub(super) struct Envelope(pub Option<Ciphers>);

impl Envelope {
    pub fn is_sealed(&self) -> bool {
        self.0.is_some()
    }

    /// Returns `None` if the message is too long. Otherwise the result must be the next that is sent.
    pub fn pack(&mut self, message: &impl Serialize, seal: Option<&Seal>) -> Option<Vec<u8>> {
        let mut raw = forebay_wire::encode(message);
        let Some(ciphers) = &mut self.0 else { return (raw.len() <= MESSAGE_BYTES).then_some(raw) };
        raw = forebay_wire::encode_after(raw, &seal);
        if raw.len() + TAG_BYTES > MESSAGE_BYTES {
            return None;
        }
        let tag = ciphers.sending.seal_in_place(&mut raw);
        raw.extend_from_slice(&tag);
        Some(raw)
    }

    /// Reads the next message, which the queue pair has copied out of registered memory.
    pub fn unpack<T: DeserializeOwned>(&mut self, raw: Bytes) -> Result<(T, Option<Seal>), Unreadable> {
        let Some(ciphers) = &mut self.0 else { return Ok((forebay_wire::decode(&raw)?, None)) };
        let mut raw = Vec::from(raw);
        let (message, tag) = raw.split_last_chunk_mut::<TAG_BYTES>().ok_or(Altered)?;
        ciphers.receiving.open_in_place(message, tag)?;
        Ok(forebay_wire::decode(message)?)
    }

    /// The contents of a payload that has arrived with `seal`. If it lies where the peer can still write, it `is_exposed`
    /// and is copied first, so that the bytes that are authenticated are those that are decrypted.
    pub fn open(&self, payload: Bytes, seal: Option<Seal>, is_exposed: bool) -> Result<Bytes, Altered> {
        if !self.is_sealed() {
            return Ok(payload);
        }
        let Seal { key, records } = seal.ok_or(Altered)?;
        let (mut cipher, mut opened) = (Cipher::new(key), BufferPool::global().take(payload.len()));
        for (len, tag) in records {
            let from = payload[opened.len()..].get(..len as usize).ok_or(Altered)?;
            let to = &mut opened.unfilled()[..from.len()];
            if is_exposed {
                to.copy_from_slice(from);
                BufferPool::global().count_copy(to.len());
                cipher.open_in_place(to, &tag)?;
            } else {
                cipher.open(from, &tag, to)?;
            }
            opened.advance(from.len());
        }
        if opened.len() == payload.len() { Ok(opened.freeze()) } else { Err(Altered) }
    }
}

/// Seals a payload into a new buffer of the pool. Returns `None` if the operating system gives no random bytes.
pub(super) fn seal(payload: &Payload) -> Option<(Bytes, Seal)> {
    if payload.buffers().len() > BUFFERS_MAX {
        return seal(&payload.contiguous().into());
    }
    let mut key = [0; 32];
    getrandom::fill(&mut key).ok()?;
    let (mut cipher, mut records) = (Cipher::new(key), Vec::new());
    let mut sealed = BufferPool::global().take(payload.len());
    for part in payload.buffers().iter().flat_map(|buffer| buffer.chunks(RECORD_BYTES)) {
        records.push((part.len() as u32, cipher.seal(part, &mut sealed.unfilled()[..part.len()])));
        sealed.advance(part.len());
    }
    Some((sealed.freeze(), Seal { key, records }))
}

#[cfg(test)]
#[path = "envelope_tests.rs"]
mod tests;
