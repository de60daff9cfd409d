//! The classic transport: a thread reads requests from a `/dev/fuse` descriptor, and replies go to the same descriptor.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use forebay_direct::BufferPool;
use nix::libc::{ENODEV, ENOENT};

use super::buffer::Buffer;
use super::{Backings, Device, Lane, Port, Received, Ticket, Transport};
use crate::abi::{Encoded, Opcode};

/// A reply with more pieces is copied into one buffer. The kernel accepts at most 1024 (`UIO_MAXIOV`), and small pieces
/// are no faster than a copy.
const MOST_PIECES: usize = 64;

/// The `/dev/fuse` transport of one mount.
pub struct Classic {
    device: Arc<Device>,
}

impl Classic {
    /// Wraps a device that has already been mounted.
    #[must_use]
    pub fn new(device: Device) -> Self {
        Self { device: Arc::new(device) }
    }

    /// Returns a handle for registering this mount's backing files.
    #[must_use]
    pub fn backings(&self) -> Backings {
        Backings(self.device.clone())
    }
}

impl Transport for Classic {
    fn first(&mut self, buffer_bytes: usize) -> io::Result<Box<dyn Lane>> {
        Ok(Box::new(Descriptor::new(self.device.clone(), buffer_bytes)))
    }

    fn more(&mut self, lanes: usize, buffer_bytes: usize) -> io::Result<Vec<Box<dyn Lane>>> {
        let lane = |device| Box::new(Descriptor::new(Arc::new(device), buffer_bytes)) as Box<dyn Lane>;
        (0..lanes).map(|_| self.device.another().map(lane)).collect()
    }

    fn notices(&self) -> Arc<dyn Port> {
        self.device.clone()
    }
}

/// A lane that reads one descriptor.
struct Descriptor {
    device: Arc<Device>,
    buffer: Buffer,
}

impl Descriptor {
    fn new(device: Arc<Device>, buffer_bytes: usize) -> Self {
        Self { device, buffer: Buffer::new(BufferPool::global(), buffer_bytes) }
    }
}

impl Lane for Descriptor {
    fn receive(&mut self) -> io::Result<Received> {
        loop {
            let error = match self.device.file().read(self.buffer.memory()) {
                Ok(len) => {
                    let bytes = self.buffer.fill(len);
                    let ticket = Ticket::new(self.device.clone(), 0, wants_answer(&bytes));
                    return Ok(Received::Request(bytes, ticket));
                }
                Err(error) => error,
            };
            match (error.raw_os_error(), error.kind()) {
                (Some(ENODEV), _) => return Ok(Received::End),
                // The request was withdrawn before it could be read.
                (Some(ENOENT), _) | (_, ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
                _ => return Err(error),
            }
        }
    }
}

/// Returns the request's id, or `None` if its opcode takes no reply or it is too short to have an id.
fn wants_answer(request: &[u8]) -> Option<u64> {
    let opcode = u32::from_ne_bytes(request.get(4..8)?.try_into().ok()?);
    let unique = u64::from_ne_bytes(request.get(8..16)?.try_into().ok()?);
    match Opcode::from_raw(opcode) {
        Opcode::Forget | Opcode::BatchForget | Opcode::Interrupt | Opcode::NotifyReply => None,
        _ => Some(unique),
    }
}

impl Port for Device {
    fn send(&self, _slot: u64, what: &Encoded) -> io::Result<()> {
        write(self.file(), what)
    }

    fn send_faulting(&self, head: &[u8]) -> io::Result<()> {
        self.write_faulting(head)
    }
}

/// Writes a reply with a single call, because the kernel accepts all of it or nothing.
fn write(mut device: impl Write, what: &Encoded) -> io::Result<()> {
    let joined;
    let data = if what.data.len() > MOST_PIECES {
        joined = [Bytes::from(what.data.concat())];
        &joined[..]
    } else {
        &what.data[..]
    };
    let mut parts = Vec::with_capacity(1 + data.len());
    parts.push(IoSlice::new(&what.head));
    parts.extend(data.iter().filter(|piece| !piece.is_empty()).map(|piece| IoSlice::new(piece)));
    loop {
        match device.write_vectored(&parts) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
#[path = "classic_tests.rs"]
mod tests;
