//! Replaces this process's program, and passes descriptors and a [`Handover`] to the next one.

use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_fuse::transport::inherited;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{alarm, execve};
use serde::{Deserialize, Serialize};

/// The environment variable that holds the [`Handover`]. The arguments stay as they are, because `remount` and a forced
/// unmount find the daemon by them.
pub(super) const VARIABLE: &str = "FOREBAY_HANDOVER";

/// What a program needs to take over a mount, or to give it back. It is JSON and may only gain fields with defaults, so
/// that every release can do the latter.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Handover {
    /// All descriptors that are passed on, including the next three.
    descriptors: Vec<RawFd>,
    /// A memory file with the [state](super::state).
    state: RawFd,
    /// The connection of `forebay local restart`.
    pub(super) caller: RawFd,
    /// The previous program's file, which an upgrade has usually unlinked.
    previous_file: RawFd,
    previous_program: OsString,
    program: OsString,
    arguments: Vec<OsString>,
    /// The process's name.
    name: CString,
    /// How long a program may take until it serves.
    time_limit_s: u32,
    /// Why the new program has given the mount back.
    pub(super) failure: Option<String>,
    /// The pid of the previous program's guard.
    pub(super) guard: Option<u32>,
}

/// Copies of the descriptors that the next program gets.
#[derive(Default)]
pub(crate) struct Descriptors(Vec<OwnedFd>);

impl Descriptors {
    /// Returns the number under which the next program finds `file`.
    pub fn add(&mut self, file: impl AsFd) -> io::Result<RawFd> {
        let copy = file.as_fd().try_clone_to_owned()?;
        let number = copy.as_raw_fd();
        self.0.push(copy);
        Ok(number)
    }
}

/// Copies of the descriptors that the previous program has passed on, by their original numbers.
pub(crate) struct Inherited(BTreeMap<RawFd, OwnedFd>);

impl Inherited {
    pub fn take(&mut self, number: RawFd) -> io::Result<OwnedFd> {
        self.0.remove(&number).ok_or_else(|| io::Error::other(format!("descriptor {number} was not passed on")))
    }
}

/// The signals that end the daemon. They stay pending while no program handles them.
fn stop_signals() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT
}

impl Handover {
    /// Returns what the previous program has passed on, if this one was started by a restart, and restores the process's
    /// name.
    pub fn from_environment() -> Option<io::Result<Self>> {
        let text = std::env::var_os(VARIABLE)?;
        Some(serde_json::from_slice::<Self>(text.as_encoded_bytes()).map_err(io::Error::from).and_then(|handover| {
            nix::sys::prctl::set_name(&handover.name)?;
            Ok(handover)
        }))
    }

    pub(super) fn new(
        [previous_program, program]: [&Path; 2],
        (state, caller): (&[u8], impl AsFd),
        descriptors: &mut Descriptors,
        time_limit: Duration,
    ) -> io::Result<Self> {
        let mut file = File::from(memfd_create(c"forebay-state", MFdFlags::MFD_CLOEXEC)?);
        file.write_all(state)?;
        let (state, caller) = (descriptors.add(file)?, descriptors.add(caller)?);
        let previous_file = descriptors.add(File::open("/proc/self/exe")?)?;
        Ok(Self {
            descriptors: descriptors.0.iter().map(AsRawFd::as_raw_fd).collect(),
            state,
            caller,
            previous_file,
            previous_program: previous_program.into(),
            program: program.into(),
            arguments: std::env::args_os().collect(),
            name: nix::sys::prctl::get_name()?,
            time_limit_s: time_limit.as_secs() as u32,
            failure: None,
            guard: None,
        })
    }

    /// The path of the program that serves the mount next.
    pub(super) fn program(&self) -> PathBuf {
        (if self.failure.is_some() { &self.previous_program } else { &self.program }).into()
    }

    /// Executes the new program. Returns only if that fails. Call it from the main thread, because the guard takes the
    /// exit of that thread for the daemon's.
    pub(super) fn execute(&self, descriptors: Descriptors) -> io::Error {
        if let Some(errno) = descriptors.0.iter().find_map(|fd| fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty())).err()) {
            return errno.into();
        }
        let Err(error) = self.replace_program(self.program.clone());
        Self::end_time_limit();
        error
    }

    /// Executes the previous program again, unless this is that program. Returns only if it has not.
    pub(super) fn give_back(&self, reason: &str) {
        if self.failure.is_none() {
            let failure = Some(format!("{} could not take over: {reason}", self.program().display()));
            let file = format!("/proc/self/fd/{}", self.previous_file);
            let Err(error) = Self { failure, ..self.clone() }.replace_program(file.into());
            tracing::error!(%error, "cannot execute the previous program");
        }
    }

    fn replace_program(&self, path: OsString) -> io::Result<std::convert::Infallible> {
        let to_c = |text: OsString| CString::new(text.into_vec());
        let arguments: Vec<CString> = self.arguments.iter().cloned().map(to_c).collect::<Result<_, _>>()?;
        let own = (VARIABLE.into(), serde_json::to_string(self)?.into());
        let variables = std::env::vars_os().filter(|(name, _)| name != VARIABLE).chain([own]);
        let variables = variables.map(|(name, value)| to_c([name, value].join("=".as_ref())));
        let (path, variables) = (to_c(path)?, variables.collect::<Result<Vec<_>, _>>()?);
        stop_signals().thread_block()?;
        SigSet::from(Signal::SIGALRM).thread_unblock()?;
        // The timer outlasts `execve`, and kills a process that hangs in it or after it.
        alarm::set(self.time_limit_s.max(1));
        Ok(execve(&path, &arguments, &variables)?)
    }

    /// Call it once the mount is served and the signals have handlers.
    pub(super) fn end_time_limit() {
        alarm::cancel();
        // Unblocking valid signals cannot fail.
        let _ = stop_signals().thread_unblock();
    }

    /// Copies the descriptors and reads the state. The mount can still be given back afterwards.
    pub(super) fn open(&self) -> io::Result<(Inherited, Vec<u8>)> {
        let copies = self.descriptors.iter().map(|number| Ok((*number, inherited::duplicate(*number)?)));
        let mut copies = Inherited(copies.collect::<io::Result<_>>()?);
        let file = File::from(copies.take(self.state)?);
        let mut state = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut state, 0)?;
        Ok((copies, state))
    }

    /// Closes the original descriptors, after which the mount cannot be given back.
    pub(super) fn accept(&self) {
        self.descriptors.iter().copied().for_each(inherited::close);
    }
}
