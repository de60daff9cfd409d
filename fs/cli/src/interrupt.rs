//! Ends a command's sessions before Ctrl-C or SIGTERM ends the command. They would otherwise count as users of their
//! filesystem until they expire.

use std::sync::Mutex;

use forebay_admin::operations::Sessions;
use nix::sys::signal::{SigSet, Signal, raise};
use tokio::runtime::Handle;

/// Held from the signal until it has ended the process.
static ENDING: Mutex<()> = Mutex::new(());

/// The signals, blocked in every thread that starts from now on.
pub struct Interrupt(SigSet);

impl Interrupt {
    /// Blocks the signals, except one that is ignored, as SIGINT is in a script's background command.
    pub fn block() -> Option<Self> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let ignored =
            status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok())?;
        let is_fatal = |signal: &Signal| ignored & (1 << (*signal as u32 - 1)) == 0;
        let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM].into_iter().filter(is_fatal).collect();
        signals.thread_block().ok().map(|()| Self(signals))
    }

    /// Starts the thread that waits for a signal.
    pub fn watch(self, sessions: Sessions, runtime: Handle) -> std::io::Result<()> {
        let wait = move || {
            let Ok(signal) = self.0.wait() else { return };
            let _ending = ENDING.lock();
            runtime.block_on(sessions.end_all());
            let _ = self.0.thread_unblock().and_then(|()| raise(signal));
        };
        std::thread::Builder::new().name("interrupt".into()).spawn(wait).map(drop)
    }

    /// Does not return after a signal, so that the command does not report the end of its sessions as an error.
    pub fn yield_to_signal() {
        drop(ENDING.lock());
    }
}
