//! A restart whose new program runs in another process: a pod takes its node's mount over from the previous pod.
//!
//! The old daemon executes its own program again, which ends its threads. That program sends the descriptors over the
//! restart socket. It exits once the new process has read the state, and otherwise serves the mount again.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

use super::request::{REPLY_TIMEOUT, Reply, Request, read_line, socket_of, write_line};
use super::{Handover, Inherited};
use crate::daemon::MountRequest;
use crate::mounts::MountEntry;
use crate::{MountOptions, MountSource, guard};

/// The exit code of a daemon that has given its mount to another process.
pub(crate) const HANDED_OVER: i32 = 64;
/// How long the new process may take to read the state. Applications are waiting.
const PREPARE_TIME: Duration = Duration::from_secs(4);

/// The arguments of a process that asks for a mount.
#[derive(Serialize, Deserialize)]
pub(crate) struct Heir {
    pub source: String,
    pub options: String,
}

impl Heir {
    /// Whether it would serve the same mount. Only the hosts may differ.
    pub(super) fn matches(&self, own: &MountRequest) -> bool {
        let is_same = |source: MountSource| {
            source.filesystem == own.source.filesystem && source.subdirectory == own.source.subdirectory
        };
        let options = MountOptions { is_rule_read_only: false, ..own.options.clone() };
        MountSource::parse(&self.source).is_ok_and(is_same)
            && MountOptions::parse(&self.options, false).is_ok_and(|theirs| theirs == options)
    }
}

/// Runs in the old process. Returns the reason if the mount stays with it.
pub(super) fn pass_on(handover: &mut Handover) -> io::Error {
    let mut offer = || {
        let mut copies = handover.copy_descriptors()?;
        let mut heir = UnixStream::from(copies.take(handover.caller.ok_or(ErrorKind::InvalidInput)?)?);
        heir.set_nonblocking(false)?;
        heir.set_write_timeout(Some(PREPARE_TIME))?;
        heir.set_read_timeout(Some(PREPARE_TIME))?;
        let (numbers, files): (Vec<RawFd>, Vec<OwnedFd>) = copies.0.into_iter().unzip();
        files.iter().try_for_each(|file| send_descriptor(&heir, file))?;
        write_line(&mut heir, &Reply::Offered { numbers, state: handover.state })?;
        read_line::<Result<(), String>>(&heir)?.map_err(io::Error::other)?;
        handover.guard.take().into_iter().for_each(guard::dismiss);
        // The heir serves the mount if and only if it reads this.
        heir.write_all(b"null\n")
    };
    if let Err(error) = offer() {
        return error;
    }
    tracing::info!("another process serves the mount from now on");
    std::process::exit(HANDED_OVER)
}

/// The JSON that follows may begin with white space.
fn send_descriptor(stream: &UnixStream, file: &OwnedFd) -> io::Result<()> {
    let (mut space, files) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [file.as_fd()]);
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    Ok(sendmsg(stream, &[IoSlice::new(b" ")], &mut control, SendFlags::NOSIGNAL).map(drop)?)
}

/// A mount whose old process waits for [`Self::answer`].
pub(super) struct Offer {
    stream: UnixStream,
    /// The number of the descriptor with the state.
    pub state: RawFd,
}

impl Offer {
    /// Runs in the new process: asks the daemon of `mount` for it.
    pub fn request(mount: &MountEntry, heir: Heir) -> io::Result<(Self, Inherited)> {
        let mut stream = UnixStream::connect(socket_of(mount))?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        write_line(&mut stream, &Request { program: None, heir: Some(heir) })?;
        let (mut line, mut files) = (Vec::new(), Vec::new());
        while line.last() != Some(&b'\n') {
            let (mut bytes, mut space) = ([0; 4096], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
            let mut control = RecvAncillaryBuffer::new(&mut space);
            match recvmsg(&stream, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                count => line.extend(&bytes[..count]),
            }
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(received) = message {
                    files.extend(received);
                }
            }
        }
        match serde_json::from_slice(&line)? {
            Reply::Offered { numbers, state } if numbers.len() == files.len() => {
                Ok((Self { stream, state }, Inherited(numbers.into_iter().zip(files).collect())))
            }
            Reply::Refused { text } => Err(io::Error::other(text)),
            _ => Err(io::Error::other("some of its descriptors have not arrived; check the limit on open files")),
        }
    }

    /// Says whether this process can serve the mount. It must do that if both results are successes.
    pub fn answer(mut self, prepared: Result<(), String>) -> io::Result<()> {
        write_line(&mut self.stream, &prepared)?;
        read_line(&self.stream)
    }
}
