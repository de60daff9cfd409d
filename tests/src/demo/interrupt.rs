//! Ctrl-C handling: shuts the lab down cleanly, reports any leftovers, and exits.

use std::process::exit;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use crate::footprint::Footprint;
use crate::lab::Stopper;
use crate::wait;

/// Exit code after SIGINT.
const EXIT_INTERRUPTED: i32 = 130;
const GONE: Duration = Duration::from_secs(60);
static INTERRUPTED: AtomicBool = AtomicBool::new(false);
static LABS: Mutex<Vec<(Stopper, Footprint)>> = Mutex::new(Vec::new());

/// Has a lab stopped on SIGINT, SIGTERM or SIGHUP. The first call starts the thread that waits for them.
pub fn watch(stopper: Stopper, footprint: Footprint) -> std::io::Result<()> {
    let mut labs = LABS.lock().unwrap_or_else(PoisonError::into_inner);
    labs.push((stopper, footprint));
    if labs.len() > 1 {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let entered = runtime.enter();
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let [mut int, mut term, mut hup] = [signal(kinds[0])?, signal(kinds[1])?, signal(kinds[2])?];
    drop(entered);
    std::thread::Builder::new().name("interrupt".to_owned()).spawn(move || {
        runtime.block_on(async {
            tokio::select! { _ = int.recv() => {} _ = term.recv() => {} _ = hup.recv() => {} }
        });
        INTERRUPTED.store(true, Ordering::SeqCst);
        say("\ninterrupted: taking everything down");
        let labs = LABS.lock().unwrap_or_else(PoisonError::into_inner);
        for error in labs.iter().filter_map(|(stopper, _)| stopper.stop().err()) {
            say(&error.to_string());
        }
        let left = || labs.iter().map(|(_, footprint)| footprint.leftovers()).find(|left| !left.is_empty());
        let gone = wait::until_true("nothing is left", GONE, || left().is_none());
        match gone {
            Ok(()) => say("nothing is left"),
            Err(_) => say(&format!("still there: {:?}", left().unwrap_or_default())),
        }
        exit(EXIT_INTERRUPTED);
    })?;
    Ok(())
}

/// Prints a line and ignores write errors, because the signal may mean that the terminal has closed.
fn say(text: &str) {
    use std::io::Write;
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Blocks forever if a signal has arrived. The signal thread will exit the program, and errors until then are side
/// effects of the shutdown.
pub fn yield_to_signal() {
    while INTERRUPTED.load(Ordering::SeqCst) {
        std::thread::park();
    }
}
