//! Reads a caller's pending signals and state from `/proc`.
//!
//! The kernel reports that a signal arrived, but not which one, and only once. Most signals are no reason to cancel a
//! request. Profiler timers and the preemption signals of some runtimes arrive many times a second, and applications
//! would get `EINTR` here that they never get from a local disk.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// A set of signals as a bit mask; bit 0 is signal 1.
type Set = u64;

/// How soon to cancel the request of a caller that has received a signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Urgency {
    /// The signal is fatal, so the reply no longer matters: cancel now.
    Now,
    /// A termination signal with a handler, which may be about to save results.
    Soon,
    /// Any other signal: the caller can wait a little.
    Later,
}

/// Termination signals, which a user or batch system sends to end a process, with or without a handler.
const TERMINATION_SIGNALS: [i32; 4] = [nix::libc::SIGHUP, nix::libc::SIGINT, nix::libc::SIGQUIT, nix::libc::SIGTERM];
/// Signals whose default action does not terminate the process.
const HARMLESS: [i32; 8] = [
    nix::libc::SIGCHLD,
    nix::libc::SIGCONT,
    nix::libc::SIGURG,
    nix::libc::SIGWINCH,
    nix::libc::SIGSTOP,
    nix::libc::SIGTSTP,
    nix::libc::SIGTTIN,
    nix::libc::SIGTTOU,
];
/// `PF_EXITING`: the process is exiting and will run no more user code.
const EXITING: u64 = 4;
/// The field of `/proc/PID/stat` that has the wait status.
const EXIT_CODE: usize = 52;

fn set(signals: &[i32]) -> Set {
    signals.iter().fold(0, |set, signal| set | 1 << (signal - 1))
}

/// A thread's pending signals and their dispositions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Signals {
    pending: Set,
    blocked: Set,
    ignored: Set,
    caught: Set,
}

impl Signals {
    /// Parses `/proc/PID/status`.
    fn parse(status: &str) -> Self {
        let mut signals = Self::default();
        for line in status.lines() {
            let Some((key, value)) = line.split_once(':') else { continue };
            let Ok(value) = Set::from_str_radix(value.trim(), 16) else { continue };
            match key {
                "SigPnd" | "ShdPnd" => signals.pending |= value,
                "SigBlk" => signals.blocked = value,
                "SigIgn" => signals.ignored = value,
                "SigCgt" => signals.caught = value,
                _ => {}
            }
        }
        signals
    }

    fn of(pid: u32) -> Self {
        Self::parse(&std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default())
    }

    fn urgency(self) -> Urgency {
        let taken = self.pending & !self.blocked & !self.ignored;
        let deadly = taken & !self.caught & !set(&HARMLESS);
        match (deadly, taken & set(&TERMINATION_SIGNALS)) {
            (0, 0) => Urgency::Later,
            (0, _) => Urgency::Soon,
            _ => Urgency::Now,
        }
    }
}

/// Returns the urgency of a thread's pending signals; `Later` if the thread is not visible or has exited.
pub(super) fn urgency(pid: u32) -> Urgency {
    Signals::of(pid).urgency()
}

/// Whether a process has a handler for each of these signals.
pub fn catches<const N: usize>(pid: u32, signals: [i32; N]) -> [bool; N] {
    let caught = Signals::of(pid).caught;
    signals.map(|signal| caught & set(&[signal]) != 0)
}

/// The wait status of a process that has ended, until its parent takes it.
pub(super) fn zombie_status(pid: u32) -> Option<i32> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    field(&stat, EXIT_CODE).filter(|_| field(&stat, 3) == Some('Z'))
}

/// Whether a thread is exiting, so that no signal reaches it and no application sees its reply.
pub fn is_ending(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    flags(&stat).is_some_and(|flags| flags & EXITING != 0)
}

/// Whether a thread is far into its exit. Unlike [`is_ending`], this does not wait for a thread in `execve`.
pub(super) fn has_freed_memory(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/statm")).is_ok_and(|sizes| sizes.starts_with("0 "))
}

/// Whether every thread of a killed process is exiting. With `or_is_stuck`, one in an uninterruptible wait counts too.
pub fn has_stopped(pid: u32, or_is_stuck: bool) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok()).all(|stat| {
        flags(&stat).is_none_or(|flags| flags & EXITING != 0) || or_is_stuck && field(&stat, 3) == Some('D')
    })
}

/// Why a thread closes a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Closing {
    /// It has called `close`, or exits with 0.
    Itself,
    /// It has called `execve`.
    Executing,
    /// Its process was killed, or exits with an error.
    Failing,
}

/// Finds out why a thread that waits for a FLUSH closes its file.
pub fn closing(pid: u32) -> Closing {
    let read = |name| std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/{name}")).unwrap_or_default();
    // `stat` takes a lock that `execve` holds while it closes files. `statm` takes none. An exit has freed the memory, and
    // `execve` has not loaded any code yet.
    match read("statm").split(' ').collect::<Vec<_>>()[..] {
        ["0", ..] if field(&read("stat"), EXIT_CODE).is_some_and(|code: i32| code != 0) => Closing::Failing,
        [pages, _, _, "0", ..] if pages != "0" => Closing::Executing,
        _ => Closing::Itself,
    }
}

/// Whether a thread of this process is in an uninterruptible wait, such as for a page.
pub(super) fn is_held(thread: nix::unistd::Pid) -> bool {
    std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).is_ok_and(|stat| field(&stat, 3) == Some('D'))
}

/// Whether a thread of this process is running or about to, as opposed to waiting for an event.
pub(super) fn is_awake(thread: nix::unistd::Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    matches!(field(&stat, 3), Some('R' | 'D'))
}

/// Whether any thread on this machine is killed or exiting, and in an uninterruptible wait.
pub fn is_killed_program_stuck() -> bool {
    let entries = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_number =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.as_bytes().iter().all(u8::is_ascii_digit));
    let processes = entries(Path::new("/proc")).filter(is_number);
    let threads = processes.flat_map(|process| entries(&process.join("task")));
    threads.filter_map(|thread| std::fs::read_to_string(thread.join("stat")).ok()).any(|stat| is_stuck(&stat))
}

/// Whether this `/proc/PID/stat` shows a killed or exiting thread in an uninterruptible wait.
fn is_stuck(stat: &str) -> bool {
    const SIGNAL: usize = 31;
    let is_killed = || field(stat, SIGNAL).is_some_and(|pending: Set| pending & set(&[nix::libc::SIGKILL]) != 0);
    let is_ending = || flags(stat).is_some_and(|flags| flags & EXITING != 0);
    field(stat, 3) == Some('D') && (is_killed() || is_ending())
}

fn flags(stat: &str) -> Option<u64> {
    field(stat, 9)
}

/// Parses a field of `/proc/PID/stat` by its number in proc(5), from 3 on. Field 2 is a name in parentheses that can
/// contain any character.
fn field<T: FromStr>(stat: &str, number: usize) -> Option<T> {
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(number - 3)?.parse().ok()
}

#[cfg(test)]
#[path = "caller_tests.rs"]
mod tests;
