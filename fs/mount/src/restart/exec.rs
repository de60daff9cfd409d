//! Replaces this process's program, and passes descriptors and a [`Handover`] to the next one.

use std::collections::BTreeMap;
use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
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
    pub(super) state: RawFd,
    /// The connection of `forebay local restart`. A [takeover](crate::takeover) has neither this nor the next.
    pub(super) caller: Option<RawFd>,
    /// The previous program's file, which an upgrade has usually unlinked.
    previous_file: Option<RawFd>,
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
    /// Whether the caller is to [get the mount](super::relay).
    #[serde(default)]
    pub(super) is_relay: bool,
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

    fn add_state(&mut self, state: &[u8]) -> io::Result<RawFd> {
        let mut file = File::from(memfd_create(c"forebay-state", MFdFlags::MFD_CLOEXEC)?);
        file.write_all(state)?;
        self.add(file)
    }

    /// Lets every program inherit them that this process starts before it drops this.
    pub fn pass_on(&self) -> io::Result<()> {
        Ok(self.0.iter().try_for_each(|fd| fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty())).map(drop))?)
    }
}

/// Copies of the descriptors that the previous program has passed on, by their original numbers.
pub(crate) struct Inherited(pub(super) BTreeMap<RawFd, OwnedFd>);

impl Inherited {
    pub fn take(&mut self, number: RawFd) -> io::Result<OwnedFd> {
        self.0.remove(&number).ok_or_else(|| io::Error::other(format!("descriptor {number} was not passed on")))
    }

    pub(super) fn read_state(&mut self, number: RawFd) -> io::Result<Vec<u8>> {
        let file = File::from(self.take(number)?);
        let mut state = vec![0; file.metadata()?.len() as usize];
        file.read_exact_at(&mut state, 0)?;
        Ok(state)
    }
}

/// The signals that end the daemon. They stay pending while no program handles them.
fn stop_signals() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT
}

/// Not `prctl::get_name` of nix 0.31, which lets the kernel write through a shared reference: an optimised build gets zeros.
fn process_name() -> io::Result<CString> {
    let line = std::fs::read("/proc/self/comm")?;
    Ok(CString::new(line.trim_suffix(b"\n"))?)
}

impl Handover {
    /// Returns what the previous program has passed on, if this one was started by a restart or a takeover.
    pub fn from_environment() -> Option<io::Result<Self>> {
        let text = std::env::var_os(VARIABLE)?;
        Some(serde_json::from_slice::<Self>(text.as_encoded_bytes()).map_err(io::Error::from).and_then(|handover| {
            // A guard blocks all signals.
            if handover.is_takeover() {
                stop_signals().thread_set_mask()?
            } else {
                handover.take_name()?
            }
            Ok(handover)
        }))
    }

    pub(super) fn is_takeover(&self) -> bool {
        self.caller.is_none()
    }

    /// Gives this process the daemon's name, by which commands find it.
    pub(super) fn take_name(&self) -> io::Result<()> {
        Ok(nix::sys::prctl::set_name(&self.name)?)
    }

    pub(super) fn new(
        [previous_program, program]: [&Path; 2],
        (state, caller): (&[u8], impl AsFd),
        descriptors: &mut Descriptors,
        time_limit: Duration,
    ) -> io::Result<Self> {
        let (state, caller) = (descriptors.add_state(state)?, Some(descriptors.add(caller)?));
        let previous_file = Some(descriptors.add(File::open("/proc/self/exe")?)?);
        let (previous_program, time_limit_s) = (previous_program.into(), time_limit.as_secs() as u32);
        Ok(Self {
            state,
            caller,
            previous_file,
            previous_program,
            time_limit_s,
            ..Self::for_guard(program, descriptors)?
        })
    }

    /// All that a guard needs besides the state to [start](Self::spawn) a successor of this process.
    pub(crate) fn for_guard(program: &Path, descriptors: &Descriptors) -> io::Result<Self> {
        // A successor takes the name only once it has a guard.
        let name = match Self::from_variable() {
            Some(earlier) => earlier.name,
            None => process_name()?,
        };
        Ok(Self {
            descriptors: descriptors.0.iter().map(AsRawFd::as_raw_fd).collect(),
            state: -1,
            caller: None,
            previous_file: None,
            previous_program: program.into(),
            program: program.into(),
            arguments: std::env::args_os().collect(),
            name,
            time_limit_s: 0,
            failure: None,
            guard: None,
            is_relay: false,
        })
    }

    fn from_variable() -> Option<Self> {
        serde_json::from_slice(std::env::var_os(VARIABLE)?.as_encoded_bytes()).ok()
    }

    /// Runs in a guard: starts its own program as the daemon. That is killed if the result is dropped.
    pub(crate) fn spawn(&self, state: &[u8]) -> io::Result<tokio::process::Child> {
        let mut own = Descriptors::default();
        let mut handover = Self { state: own.add_state(state)?, guard: Some(std::process::id()), ..self.clone() };
        handover.descriptors.push(handover.state);
        own.pass_on()?;
        let (name, arguments) = self.arguments.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut daemon = tokio::process::Command::new("/proc/self/exe");
        daemon.arg0(name).args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
        daemon.env(VARIABLE, serde_json::to_string(&handover)?).env_remove(crate::guard::VARIABLE).spawn()
    }

    /// The path of the program that serves the mount next.
    pub(super) fn program(&self) -> PathBuf {
        (if self.failure.is_some() { &self.previous_program } else { &self.program }).into()
    }

    /// Executes the new program. Returns only if that fails. Call it from the main thread, because the guard takes the
    /// exit of that thread for the daemon's.
    pub(super) fn execute(&self, descriptors: Descriptors) -> io::Error {
        if let Err(error) = descriptors.pass_on() {
            return error;
        }
        let Err(error) = self.replace_program(self.program.clone());
        Self::end_time_limit();
        error
    }

    /// Executes the previous program again, unless this is that program. Returns only if it has not.
    pub(super) fn give_back(&self, reason: &str) {
        if let Some(previous_file) = self.previous_file.filter(|_| self.failure.is_none()) {
            let failure = Some(format!("{} could not take over: {reason}", self.program().display()));
            let file = format!("/proc/self/fd/{previous_file}");
            let Err(error) = Self { failure, ..self.clone() }.replace_program(file.into());
            tracing::error!(%error, "cannot execute the previous program");
        }
    }

    fn replace_program(&self, path: OsString) -> io::Result<!> {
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
        execve(&path, &arguments, &variables).map_err(Into::into)
    }

    /// Call it once the mount is served and the signals have handlers.
    pub(super) fn end_time_limit() {
        alarm::cancel();
        // Unblocking valid signals cannot fail.
        let _ = stop_signals().thread_unblock();
    }

    /// The mount can still be given back afterwards.
    pub(super) fn copy_descriptors(&self) -> io::Result<Inherited> {
        let copies = self.descriptors.iter().map(|number| Ok((*number, inherited::duplicate(*number)?)));
        copies.collect::<io::Result<_>>().map(Inherited)
    }

    /// Closes the original descriptors, after which the mount cannot be given back.
    pub(crate) fn close_descriptors(&self) {
        self.descriptors.iter().copied().for_each(inherited::close);
    }
}
