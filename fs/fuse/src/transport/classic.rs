//! The classic transport: a thread reads requests from a `/dev/fuse` descriptor, and replies go to the same descriptor.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_direct::BufferPool;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc::{ENODEV, ENOENT};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::buffer::{Buffer, PAGE_BYTES, touch};
use super::polling::{Polling, Wait, pin, unpin};
use super::{Backings, Device, Lane, Port, Received, Ticket, Transport};
use crate::abi::{Encoded, Opcode};

/// A reply with more pieces is copied into one buffer. The kernel accepts at most 1024 (`UIO_MAXIOV`), and small pieces
/// are no faster than a copy.
const MOST_PIECES: usize = 64;

/// The `/dev/fuse` transport of one mount.
pub struct Classic {
    device: Arc<Device>,
    lanes: Lanes,
    /// The first lanes poll on these. One core gets two, so that a lane that is held up in a system call stops no mount.
    cores: Vec<usize>,
    polling: Arc<Polling>,
    /// How much of each request buffer is resident before a read.
    resident_bytes: usize,
}

/// The descriptors of a mount's lanes. Cheap to clone.
#[derive(Clone)]
pub struct Lanes(Arc<Mutex<Vec<Arc<Device>>>>);

impl Lanes {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Device>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The devices, by the number of their lane.
    pub fn devices(&self) -> Vec<Arc<Device>> {
        self.lock().clone()
    }

    /// The ticket for a request that arrived on a lane, if that exists.
    pub(crate) fn ticket(&self, lane: u64, request: &[u8]) -> Option<Ticket> {
        let device = self.lock().get(lane as usize)?.clone();
        Some(Ticket::new(device, lane, wants_answer(request)))
    }
}

impl Classic {
    /// Wraps a device that has already been mounted.
    pub fn new(device: Device) -> Self {
        Self::polling(device, &[], Duration::ZERO)
    }

    /// Like [`Self::new`], but lanes poll on `cores`, if there are any, from `idle` after the last READ until `idle` after
    /// the last request.
    pub fn polling(device: Device, cores: &[usize], idle: Duration) -> Self {
        let device = Arc::new(device);
        let lanes = Lanes(Arc::new(Mutex::new(vec![device.clone()])));
        let (cores, polling) = (cores.to_vec(), Arc::new(Polling::new(idle)));
        Self { device, lanes, cores, polling, resident_bytes: 2 * PAGE_BYTES }
    }

    /// Lets large requests, and not only those without data, survive a kill of the thread that reads them.
    #[must_use]
    pub fn with_resident_buffers(self) -> Self {
        Self { resident_bytes: usize::MAX, ..self }
    }

    /// Adds the device's existing clones, which the further lanes use before new ones are made.
    #[must_use]
    pub fn with_clones(self, clones: impl IntoIterator<Item = Device>) -> Self {
        self.lanes.lock().extend(clones.into_iter().map(Arc::new));
        self
    }

    /// Returns a handle for the lanes' descriptors.
    pub fn lanes(&self) -> Lanes {
        self.lanes.clone()
    }

    fn lane(&self, number: usize, device: Arc<Device>, buffer_bytes: usize) -> io::Result<Box<dyn Lane>> {
        let core = number.checked_rem(self.cores.len()).filter(|_| number < self.cores.len().max(2));
        let (core, number) = (core.map(|place| self.cores[place]), number as u64);
        let buffer = Buffer::new(BufferPool::global(), buffer_bytes).resident(self.resident_bytes);
        let polling = (!self.cores.is_empty()).then(|| self.polling.clone());
        Ok(Box::new(Descriptor { device, number, buffer, core, polling, wait: None }))
    }

    /// Returns a handle for registering this mount's backing files.
    pub fn backings(&self) -> Backings {
        Backings(self.device.clone())
    }
}

impl Transport for Classic {
    fn first(&mut self, buffer_bytes: usize) -> io::Result<Box<dyn Lane>> {
        self.lane(0, self.device.clone(), buffer_bytes)
    }

    fn more(&mut self, lanes: usize, buffer_bytes: usize) -> io::Result<Vec<Box<dyn Lane>>> {
        let mut devices = self.lanes.lock();
        while devices.len() <= lanes {
            devices.push(Arc::new(self.device.another()?));
        }
        (1..=lanes).map(|number| self.lane(number, devices[number].clone(), buffer_bytes)).collect()
    }

    fn notices(&self) -> Arc<dyn Port> {
        self.device.clone()
    }
}

/// A lane that reads one descriptor.
struct Descriptor {
    device: Arc<Device>,
    number: u64,
    buffer: Buffer,
    core: Option<usize>,
    polling: Option<Arc<Polling>>,
    /// What the descriptor and the thread are set up for. An earlier program may have left the descriptor either way.
    wait: Option<Wait>,
}

impl Descriptor {
    fn prepare(&mut self, wait: Wait) -> io::Result<()> {
        if self.wait.replace(wait) == Some(wait) {
            return Ok(());
        }
        let flags = if wait == Wait::Poll { OFlag::O_NONBLOCK } else { OFlag::empty() };
        fcntl(self.device.file(), FcntlArg::F_SETFL(flags))?;
        match self.core.filter(|_| wait == Wait::Poll).map(pin) {
            Some(Err(error)) => {
                tracing::debug!(core = ?self.core, %error, "cannot pin a thread, so it polls on any core")
            }
            Some(Ok(())) => {}
            None => unpin(),
        }
        Ok(())
    }

    fn read(&mut self) -> io::Result<Received> {
        let error = match self.device.file().read(self.buffer.memory()) {
            Ok(len) => {
                let bytes = self.buffer.fill(len);
                let ticket = Ticket::new(self.device.clone(), self.number, wants_answer(&bytes));
                return Ok(Received::Request(bytes, ticket));
            }
            Err(error) => error,
        };
        match (error.raw_os_error(), error.kind()) {
            (Some(ENODEV), _) => return Ok(Received::End),
            // The request was withdrawn before it could be read.
            (Some(ENOENT), _) | (_, ErrorKind::Interrupted) => {}
            // Another lane, or the thread that is about to send a request, may need this core.
            (_, ErrorKind::WouldBlock) => std::thread::yield_now(),
            _ => return Err(error),
        }
        Ok(Received::Nothing)
    }
}

impl Lane for Descriptor {
    fn receive(&mut self) -> io::Result<Received> {
        let Some(polling) = &self.polling else { return self.read() };
        let Some(wait) = polling.next(self.core.is_some()) else { return Ok(Received::Nothing) };
        let received = self.prepare(wait).and_then(|()| self.read());
        let is_read = match &received {
            Ok(Received::Request(bytes, _)) => Some(opcode_of(bytes) == Some(Opcode::Read)),
            // The other lanes must find the end too.
            Ok(Received::End) | Err(_) => Some(true),
            Ok(Received::Nothing) => None,
        };
        self.polling.iter().for_each(|polling| polling.has_read(wait, is_read));
        received
    }

    fn has_request(&self) -> bool {
        let mut device = [PollFd::new(self.device.file().as_fd(), PollFlags::POLLIN)];
        poll(&mut device, PollTimeout::ZERO).is_ok() && device[0].revents() == Some(PollFlags::POLLIN)
    }

    fn is_poller(&self) -> bool {
        self.core.is_some()
    }
}

fn opcode_of(request: &[u8]) -> Option<Opcode> {
    Some(Opcode::from_raw(u32::from_ne_bytes(request.get(4..8)?.try_into().ok()?)))
}

/// Returns the request's id, or `None` if its opcode takes no reply or it is too short to have an id.
fn wants_answer(request: &[u8]) -> Option<u64> {
    let unique = u64::from_ne_bytes(request.get(8..16)?.try_into().ok()?);
    match opcode_of(request)? {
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
    data.iter().for_each(|piece| touch(piece));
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
