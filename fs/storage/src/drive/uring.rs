//! The io_uring backend, which runs on the engine's own thread.
//!
//! Invariant: `in_flight_ios` owns each buffer from before its submission until after its completion. A buffer whose operation
//! never completes is leaked, not freed.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use io_uring::{opcode, types};

use super::device::{Completion, Device, IN_FLIGHT_MAX, Io, Waker};
use super::polled;
use super::ring::Ring;

/// User data of the poll on the wake-up counter. Operation ids count up from 0 and never reach it.
const WAKE: u64 = u64::MAX;
/// How long closing waits for operations in flight.
const CLOSE_DEADLINE: Duration = Duration::from_secs(30);

/// Optional io_uring features. Each is skipped if it is unavailable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct UringFeatures {
    /// Register the file and buffers with the kernel.
    pub(super) registered: bool,
    /// Poll the device for completions instead of waiting for interrupts.
    pub(super) polled: bool,
}

struct InFlightIo {
    io: Io,
    /// The iovecs that a write's entry points to.
    vectors: Vec<libc::iovec>,
    /// Bytes already transferred.
    done: usize,
    /// Whether the operation was submitted to the polled ring.
    polled: bool,
}

pub(super) struct Uring {
    ring: Ring,
    /// The ring for reads and writes if the device is polled. A polled ring accepts no other operations.
    polled: Option<Ring>,
    /// Whether the polled ring is still in use. The device may reject operations that the trial read did not cover.
    polls: bool,
    /// Number of operations in flight on the polled ring.
    polling: usize,
    /// Keeps the file open while the rings use its descriptor.
    _file: Arc<File>,
    in_flight_ios: HashMap<u64, InFlightIo>,
    /// Operations not yet submitted. They wait here while the ring is full.
    backlog: VecDeque<(u64, InFlightIo)>,
    /// The wake-up counter, an eventfd.
    wake: Arc<File>,
    wake_is_armed: bool,
    /// A wake-up is already counted, so further ones need no system call.
    wake_is_sent: Arc<AtomicBool>,
}

impl Uring {
    pub(super) fn start(file: Arc<File>) -> io::Result<Self> {
        let polled = polled::is_offered(&file);
        Self::start_with(file, UringFeatures { registered: true, polled })
    }

    pub(super) fn start_with(file: Arc<File>, extras: UringFeatures) -> io::Result<Self> {
        let mut ring = Ring::new(&file, false)?;
        if !ring.uring.params().is_feature_ext_arg() {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "this kernel's io_uring cannot wait with a deadline",
            ));
        }
        let mut polled = if extras.polled { polled::try_out(&file) } else { None };
        if extras.registered {
            ring.register_file();
            polled.iter_mut().for_each(Ring::register_file);
            polled.as_mut().unwrap_or(&mut ring).register_buffers();
        }
        let wake = event_counter()?;
        let (in_flight_ios, backlog, wake, polls) = (HashMap::new(), VecDeque::new(), Arc::new(wake), polled.is_some());
        Ok(Self {
            ring,
            polled,
            polls,
            polling: 0,
            _file: file,
            in_flight_ios,
            backlog,
            wake,
            wake_is_armed: false,
            wake_is_sent: Arc::default(),
        })
    }

    fn submit(&mut self, id: u64, mut in_flight_ios: InFlightIo) -> io::Result<()> {
        let done = in_flight_ios.done;
        let is_polled = self.polls && !matches!(in_flight_ios.io, Io::Flush);
        let ring = self.polled.as_mut().filter(|_| is_polled).unwrap_or(&mut self.ring);
        let entry = match &mut in_flight_ios.io {
            Io::Write { at, parts } => ring.write(parts, done, *at, &mut in_flight_ios.vectors),
            Io::Read { at, buffer } => ring.read(buffer, done, *at),
            Io::Flush => ring.flush(),
        };
        in_flight_ios.polled = is_polled;
        self.in_flight_ios.insert(id, in_flight_ios);
        self.polling += usize::from(is_polled);
        // SAFETY: the entry's buffers and vectors, if any, do not move, and `self.in_flight_ios` owns them until the operation
        // completes. The file lives as long as `self`.
        unsafe { ring.push(&entry.user_data(id)) }
    }

    fn arm_wake(&mut self) -> io::Result<()> {
        if !self.wake_is_armed {
            let entry = opcode::PollAdd::new(types::Fd(self.wake.as_raw_fd()), libc::POLLIN as u32).build();
            // SAFETY: the counter lives as long as `self`.
            unsafe { self.ring.push(&entry.user_data(WAKE)) }?;
            self.wake_is_armed = true;
        }
        Ok(())
    }

    fn submit_backlog(&mut self) -> io::Result<()> {
        while self.in_flight_ios.len() < IN_FLIGHT_MAX
            && let Some((id, in_flight_ios)) = self.backlog.pop_front()
        {
            self.submit(id, in_flight_ios)?;
        }
        Ok(())
    }

    /// Processes the completions of both rings. Returns whether there were any, including a wake-up.
    fn reap(&mut self, ended: &mut Vec<Completion>) -> io::Result<bool> {
        let polled: Vec<(u64, i32)> = self.polled.iter_mut().flat_map(Ring::reaped).collect();
        self.polling -= polled.len();
        let reaped = [self.ring.reaped(), polled].concat();
        let is_any = !reaped.is_empty();
        for (id, result) in reaped {
            if id == WAKE {
                self.wake_is_armed = false;
                // Resets the counter. This fails only if it is zero already.
                let _ = (&*self.wake).read_exact(&mut [0; 8]);
                // The engine checks its inbox after this, so it sees the requests of callers that skipped the wake-up.
                self.wake_is_sent.swap(false, Ordering::AcqRel);
            } else if let Some(in_flight_ios) = self.in_flight_ios.remove(&id) {
                self.end(id, in_flight_ios, result, ended)?;
            }
        }
        Ok(is_any)
    }

    /// Handles a completion: reports the result, or resubmits after a short transfer or a retryable error.
    fn end(
        &mut self,
        id: u64,
        mut in_flight_ios: InFlightIo,
        result: i32,
        ended: &mut Vec<Completion>,
    ) -> io::Result<()> {
        let wanted = match &in_flight_ios.io {
            Io::Write { parts, .. } => parts.iter().map(Bytes::len).sum(),
            Io::Read { buffer, .. } => buffer.as_ref().len(),
            Io::Flush => 0,
        };
        let is_refused = result == -libc::EOPNOTSUPP && in_flight_ios.polled;
        if is_refused && std::mem::take(&mut self.polls) {
            tracing::debug!("the device rejects polled I/O; polling is disabled");
        }
        let again = is_refused || result == -libc::EAGAIN || result == -libc::EINTR;
        in_flight_ios.done += result.max(0) as usize;
        let result = if result < 0 && !again {
            Err(io::Error::from_raw_os_error(-result))
        } else if in_flight_ios.done < wanted && result == 0 {
            Err(io::ErrorKind::UnexpectedEof.into())
        } else if in_flight_ios.done < wanted || again {
            return self.submit(id, in_flight_ios);
        } else {
            match in_flight_ios.io {
                Io::Read { buffer, .. } => Ok(Some(buffer)),
                Io::Write { .. } | Io::Flush => Ok(None),
            }
        };
        ended.push(Completion { id, result });
        Ok(())
    }

    /// Busy-polls until an operation completes or `most` has passed. Each submit on the polled ring polls the device.
    fn poll(&mut self, most: Duration, ended: &mut Vec<Completion>) -> io::Result<()> {
        let until = Instant::now() + most;
        self.ring.submit()?;
        while self.polling > 0 {
            self.polled.iter().try_for_each(Ring::submit)?;
            if self.reap(ended)? || Instant::now() >= until {
                break;
            }
        }
        Ok(())
    }
}

/// Creates an eventfd that never blocks. Unlike a socket, it needs no kernel buffer for each wake-up.
fn event_counter() -> io::Result<File> {
    // SAFETY: the call takes no pointers.
    let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is open, and nothing else owns it.
    Ok(unsafe { File::from_raw_fd(fd) })
}

impl Device for Uring {
    fn begin(&mut self, id: u64, io: Io) {
        self.backlog.push_back((id, InFlightIo { io, vectors: Vec::new(), done: 0, polled: false }));
    }

    fn wait(&mut self, most: Duration, ended: &mut Vec<Completion>) -> io::Result<()> {
        self.submit_backlog()?;
        self.arm_wake()?;
        if self.polling > 0 {
            return self.poll(most, ended);
        }
        let most = types::Timespec::from(most);
        let args = types::SubmitArgs::new().timespec(&most);
        match self.ring.uring.submitter().submit_with_args(1, &args) {
            Ok(_) => {}
            // Timed out, interrupted by a signal, or completions must be reaped first.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ETIME | libc::EINTR | libc::EBUSY)) => {}
            Err(error) => return Err(error),
        }
        self.reap(ended).map(drop)
    }

    fn waker(&self) -> Waker {
        let (wake, is_sent) = (Arc::clone(&self.wake), Arc::clone(&self.wake_is_sent));
        Arc::new(move || {
            if !is_sent.swap(true, Ordering::AcqRel) && (&*wake).write_all(&1_u64.to_ne_bytes()).is_err() {
                is_sent.store(false, Ordering::Release);
            }
        })
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        self.backlog.clear();
        let deadline = Instant::now() + CLOSE_DEADLINE;
        let mut ended = Vec::new();
        while !self.in_flight_ios.is_empty() && Instant::now() < deadline {
            if self.wait(Duration::from_secs(1), &mut ended).is_err() {
                break;
            }
        }
        // The kernel may still write to these buffers: they must never be used for anything else.
        std::mem::forget(std::mem::take(&mut self.in_flight_ios));
        self.ring.forget_file();
        self.polled.iter_mut().for_each(Ring::forget_file);
    }
}
