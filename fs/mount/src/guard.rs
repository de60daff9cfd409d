//! The guard: a helper process that acts when a mount's daemon exits. It stores the work in the daemon's
//! [journal](crate::journal), and starts a [successor](crate::takeover) or aborts the FUSE connection.
//!
//! The kernel aborts the connection itself when its last descriptor is closed. But a thread may be in
//! an uninterruptible wait for a page or directory that is locked by a request, which in turn waits for the daemon.
//! Without the guard, a daemon killed in that state would never exit, nor would the applications that use its mount.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use forebay_fuse::session::is_ending;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::Pid;
use tokio::signal::unix::{SignalKind, signal};

use crate::daemon::Mount;
use crate::journal::{self, Contact};
use crate::restart::Descriptors;
use crate::takeover::{self, Plan, Refusal};

/// The `argv[0]` that makes `forebay-client` act as a guard. `ps` shows it too, so killing daemons by name spares the
/// guard.
const NAME: &std::ffi::CStr = c"forebay-guard";
/// The environment variable with the [`Contact`] and any [`Plan`], if the guard's standard input is a journal.
pub(crate) const VARIABLE: &str = "FOREBAY_GUARD";
/// A rate limit: a guard that cannot run would be started in a tight loop.
const REPLACE_AFTER: Duration = Duration::from_secs(5);
/// How long an unmount waits for a successor.
const UNMOUNT_WAIT: Duration = Duration::from_secs(3);

/// Whether this program calls [`daemon_to_guard`] when it starts. `forebay dev` serves a mount too, but cannot be a guard.
static CAN_GUARD: AtomicBool = AtomicBool::new(false);
/// The pid of the last guard that this process has started: 0 before the first, and [`NOT_STARTED`] after a failure.
static LATEST: AtomicU32 = AtomicU32::new(0);
const NOT_STARTED: u32 = u32::MAX;

/// Starts the guard for a mount served by this process, and returns its pid. Call from the main thread.
pub(crate) fn start(mount: &Mount) -> Option<u32> {
    if !CAN_GUARD.load(Ordering::Relaxed) {
        return None;
    }
    // Open the abort file now, because another mount may have the device number later.
    let abort = mount.session.entry.abort_switch().map_or_else(
        |error| {
            tracing::warn!(%error, "cannot open fusectl: a killed daemon may have to be ended by 'umount -f'");
            Stdio::null()
        },
        Stdio::from,
    );
    let spawn = || {
        let mut guard = Command::new("/proc/self/exe");
        guard.arg0(&*NAME.to_string_lossy()).arg(std::process::id().to_string()).current_dir("/").process_group(0);
        guard.stdin(Stdio::null()).stdout(abort);
        let mut descriptors = Descriptors::default();
        if let Some(journal) = journal::get() {
            let orders = (Contact::of(&mount.request, mount.fs.cluster()), Plan::of(mount, &mut descriptors)?);
            guard.stdin(journal.file().try_clone()?).env(VARIABLE, serde_json::to_string(&orders)?);
        }
        descriptors.pass_on()?;
        // The guard outlives this process, so it is never waited for.
        guard.spawn().map(|guard| guard.id())
    };
    let guard = spawn()
        .inspect_err(|error| tracing::warn!(%error, "no guard: a killed client will lose its unsynced work"))
        .ok();
    LATEST.store(guard.unwrap_or(NOT_STARTED), Ordering::Relaxed);
    guard
}

/// Whether this process's guard could not be started, or has died.
pub(crate) fn is_missing() -> bool {
    match LATEST.load(Ordering::Relaxed) {
        0 => false,
        NOT_STARTED => true,
        guard => is_alive(guard) != Ok(true),
    }
}

fn is_alive(guard: u32) -> nix::Result<bool> {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    Ok(waitid(Id::Pid(Pid::from_raw(guard.cast_signed())), flags)? == WaitStatus::StillAlive)
}

/// Ends the guard of this process's previous program, which knows only that program's journal.
pub(crate) fn dismiss(guard: u32) {
    let guard = Pid::from_raw(guard.cast_signed());
    match kill(guard, Signal::SIGKILL).and_then(|()| waitpid(guard, None)) {
        // In a takeover it is this process's parent.
        Ok(_) | Err(Errno::ECHILD) => {}
        Err(error) => tracing::warn!(%error, "cannot end the previous guard"),
    }
}

/// Returns [`REPLACE_AFTER`] after a guard has died.
pub(crate) async fn until_replaceable(guard: u32) -> io::Result<()> {
    let mut exits = signal(SignalKind::child())?;
    while is_alive(guard)? {
        exits.recv().await;
    }
    // This limits the rate at which a guard that keeps dying is replaced.
    tokio::time::sleep(REPLACE_AFTER).await;
    Ok(())
}

/// Returns the daemon's pid if this process was started as a guard.
pub fn daemon_to_guard() -> Option<u32> {
    CAN_GUARD.store(true, Ordering::Relaxed);
    let mut arguments = std::env::args_os();
    arguments.next().filter(|name| name.as_encoded_bytes() == NAME.to_bytes())?;
    arguments.next()?.to_str()?.parse().ok()
}

/// Waits for the daemon to exit, and stores what it has left. Returns unless a successor continues the mount. Termination
/// signals are meant for the daemon, so they are blocked.
pub fn run(daemon: u32) -> io::Result<()> {
    SigSet::all().thread_block()?;
    prctl::set_name(NAME)?;
    // This signal is also sent if the parent thread exits before the daemon's other threads.
    prctl::set_pdeathsig(Signal::SIGUSR1)?;
    let orders = std::env::var_os(VARIABLE).map(|text| serde_json::from_slice(text.as_encoded_bytes())).transpose()?;
    let (contact, plan): (Option<Contact>, Option<Option<Plan>>) = orders.unzip();
    let (key, mount) = (contact.as_ref().and_then(Contact::read_key), Orphan(plan.flatten()));
    mount.0.iter().for_each(Plan::prepare);
    while parent_id() == daemon && !is_ending(daemon) {
        SigSet::from(Signal::SIGUSR1).wait()?;
    }
    let mount = match mount.plan().map_or(Err(Refusal::Ended), |_| takeover::wait_for_exit(daemon)) {
        Ok(()) => mount,
        Err(refusal) => {
            mount.abort(&refusal);
            Orphan(None)
        }
    };
    if let Some(device) = mount.plan().and_then(Plan::loop_device).map(str::to_owned) {
        // Without this thread, an unmount only waits longer.
        let _ = std::thread::Builder::new().spawn(move || abort_once_unmounted(&device));
    }
    if let Some(contact) = contact
        && let Err(error) = contact.recover((&io::stdin().as_fd().try_clone_to_owned()?.into(), &mount), key)
    {
        tracing::error!(%error, "the killed client's unsynced work is lost, and no event says so");
    }
    mount.abort(&Refusal::Ended);
    Ok(())
}

/// An unmount from a loop device waits for the daemon's reply, and no successor gives that while the hosts are down. The guard
/// cannot see the request, so it watches the mount table.
fn abort_once_unmounted(device: &str) {
    std::thread::sleep(UNMOUNT_WAIT);
    while !crate::mounts::all().is_ok_and(|all| all.iter().all(|entry| entry.device != device)) {
        std::thread::sleep(UNMOUNT_WAIT / 10);
    }
    Orphan(None).abort(&Refusal::Ended);
}

/// A mount whose daemon has exited.
pub(crate) struct Orphan(Option<Plan>);

impl Orphan {
    /// How a successor can continue it, if one can.
    pub fn plan(&self) -> Option<&Plan> {
        self.0.as_ref()
    }

    /// Fails all requests from now on. It can be called again.
    pub fn abort(&self, refusal: &Refusal) {
        if !matches!(refusal, Refusal::Ended) {
            tracing::error!(reason = %refusal, "no client takes the mount over: unmount it and mount again");
        }
        // Without fusectl, the connection ends with its last descriptor.
        let _ = io::stdout().write_all(b"1\n");
        self.0.iter().for_each(Plan::give_up);
    }
}
