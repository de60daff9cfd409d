//! Lets killed programs end while no daemon serves a mount.
//!
//! The kernel waits for the reply to a request that a daemon has read, and to every FLUSH, whatever signal arrives. A
//! [`Standby`] takes all requests, fails those of killed callers, and returns the others to the kernel when it is dropped.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::time::Instant;

use bytes::Bytes;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};

use super::caller::{self, Closing, Urgency};
use super::requests::GRACE;
use crate::abi::{Dialect, Handle, Header, LockOwner, NodeId, Notification, Opcode, Operation, decode, encode};
use crate::transport::{Device, Port};

/// Room for a request's headers, and for the largest extended attribute.
const HEADROOM_BYTES: usize = 128 << 10;

/// A FLUSH that no daemon will see.
#[derive(Clone, Copy, Debug)]
pub struct SkippedFlush {
    pub node: NodeId,
    pub handle: Handle,
    pub lock_owner: LockOwner,
    pub uid: u32,
    /// Whether its process was killed, or has failed.
    pub has_died: bool,
}

struct Waiting {
    header: Header,
    flush: Option<(Handle, LockOwner)>,
    since: Instant,
}

/// Holds the requests of a connection that has no daemon. Drop it before another daemon reads the connection.
pub struct Standby {
    device: Device,
    buffer: Vec<u8>,
    waiting: Vec<Waiting>,
    /// The exiting callers that have had their time, which counts once for all their files.
    released: BTreeSet<u32>,
}

impl Standby {
    /// Needs a kernel that can resend requests. `write_bytes` is the size of the connection's largest write.
    pub fn new(connection: &Device, write_bytes: u32) -> io::Result<Self> {
        let device = connection.another()?;
        fcntl(device.file(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        device.notify(Notification::Resend)?;
        Ok(Self {
            device,
            buffer: vec![0; write_bytes as usize + HEADROOM_BYTES],
            waiting: Vec::new(),
            released: BTreeSet::new(),
        })
    }

    /// Fails the requests of callers that are killed, and the closes of those that have been exiting for some time.
    /// Returns whether there were any. Their next closes then follow at once.
    pub fn release_killed(&mut self, skipped: &mut Vec<SkippedFlush>) -> bool {
        self.read_requests();
        let before = self.waiting.len();
        self.waiting.retain(|&Waiting { header, flush, since }| {
            let pid = header.caller.pid;
            let is_exiting = flush.is_some() && caller::has_freed_memory(pid);
            let has_died =
                caller::urgency(pid) == Urgency::Now || is_exiting && caller::closing(pid) == Closing::Failing;
            if !(has_died || is_exiting && (since.elapsed() >= GRACE || self.released.contains(&pid))) {
                return true;
            }
            self.released.insert(pid);
            // It fails only if the connection has ended.
            let _ = self.device.send(0, &encode(header.unique, Err(Errno::EINTR)));
            let (node, uid) = (header.node, header.caller.uid);
            skipped.extend(flush.map(|(handle, lock_owner)| SkippedFlush { node, handle, lock_owner, uid, has_died }));
            false
        });
        self.waiting.len() < before
    }

    fn read_requests(&mut self) {
        loop {
            let bytes = match self.device.file().read(&mut self.buffer) {
                Ok(len @ 1..) => Bytes::copy_from_slice(&self.buffer[..len]),
                // The request was withdrawn before it could be read.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Interrupted) => continue,
                _ => return,
            };
            let in_dialect = |setxattr_ext| decode(bytes.clone(), Dialect { setxattr_ext }).ok();
            let Some(request) = in_dialect(true).or_else(|| in_dialect(false)) else { continue };
            let flush = match request.operation {
                Operation::Flush { handle, lock_owner } => Some((handle, lock_owner)),
                _ => None,
            };
            // The kernel sends these for itself, and the successor must see them.
            let is_background = matches!(
                request.header.opcode,
                Opcode::Forget | Opcode::BatchForget | Opcode::Interrupt | Opcode::Release | Opcode::ReleaseDir
            ) || matches!(&request.operation, Operation::Write(write) if write.from_cache);
            if !is_background && request.header.caller.pid != 0 {
                self.waiting.push(Waiting { header: request.header, flush, since: Instant::now() });
            }
        }
    }
}

impl Drop for Standby {
    /// Closing a descriptor would fail the requests that it has read.
    fn drop(&mut self) {
        // It fails only if the connection has ended.
        let _ = self.device.notify(Notification::Resend);
    }
}
