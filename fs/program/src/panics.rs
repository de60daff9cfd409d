//! Ends a daemon after a panic in any of its threads or tasks.
//!
//! By default a panic ends only its own thread or task, and the daemon would run on without that work. Every daemon
//! therefore calls [`abort_on_panic`], and its service manager starts it again. The mount's daemon has to flush first,
//! so it uses [`on_panic`].
//!
//! Builds with debug assertions read two variables for the tests: `FOREBAY_TEST_PANIC_LOG` names a file that collects
//! all panics, and `FOREBAY_TEST_PANIC_AT` a directory for [`inject`]. The packages ignore both.

use std::cell::Cell;
use std::fs::File;
use std::io::Write;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::task::Poll;
use std::time::Duration;

/// How often a thread or task that has no work of its own calls [`inject`].
pub const INJECTION_INTERVAL: Duration = Duration::from_millis(50);

static INJECTIONS: LazyLock<Option<PathBuf>> = LazyLock::new(|| test_path("FOREBAY_TEST_PANIC_AT"));

thread_local! {
    /// Whether this thread is polling a future of [`contain`].
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// From now on, a panic outside [`contain`] aborts the process. Every panic first replaces the file `record`.
pub fn abort_on_panic(record: Option<PathBuf>) {
    on_panic(move |text| {
        if let Some(path) = &record
            && let Err(error) = std::fs::write(path, format!("{text}\n"))
        {
            crate::message!("cannot record the panic in {}: {error}", path.display());
        }
        if !IS_CONTAINED.get() {
            // A core file would hold keys and users' data, and writing it would delay the restart.
            let _ = nix::sys::prctl::set_dumpable(false);
            // `exit` would run RocksDB's destructors under the other threads.
            std::process::abort();
        }
    });
}

/// From now on, a thread that panics prints the usual message and calls `handle` with one line about it. It then unwinds.
pub fn on_panic(handle: impl Fn(&str) + Send + Sync + 'static) {
    let (print, log) = (std::panic::take_hook(), test_path("FOREBAY_TEST_PANIC_LOG"));
    std::panic::set_hook(Box::new(move |panic| {
        let text = describe(panic);
        if let Some(log) = &log {
            append(log, &text);
        }
        print(panic);
        handle(&text);
    }));
    if injects() {
        std::thread::spawn(|| {
            loop {
                inject("thread");
                std::thread::sleep(INJECTION_INTERVAL);
            }
        });
    }
}

/// Runs work whose panic is recorded but does not abort the process, and returns `None` after one. It is for a user's
/// request that is retried on other hosts, and would otherwise stop them all.
pub fn contain<T>(work: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
    let mut work = Box::pin(work);
    std::future::poll_fn(move |task| {
        let outer = IS_CONTAINED.replace(true);
        let polled = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(task)));
        IS_CONTAINED.set(outer);
        polled.map_or(Poll::Ready(None), |polled| polled.map(Some))
    })
}

/// Whether a test may inject panics into this process.
pub fn injects() -> bool {
    INJECTIONS.is_some()
}

/// Panics once each time that a test creates the file `place` in the directory `FOREBAY_TEST_PANIC_AT`.
#[inline]
pub fn inject(place: &str) {
    if cfg!(debug_assertions) && INJECTIONS.as_ref().is_some_and(|dir| std::fs::remove_file(dir.join(place)).is_ok()) {
        panic!("injected into {place}");
    }
}

fn test_path(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|_| cfg!(debug_assertions)).map(PathBuf::from)
}

fn describe(panic: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let (name, message) = (thread.name().unwrap_or("<unnamed>"), panic.payload_as_str().unwrap_or("no message"));
    let place = panic.location().map(ToString::to_string).unwrap_or_default();
    crate::console::printable(&format!("thread '{name}' panicked at {place}: {message}"))
}

fn append(log: &Path, text: &str) {
    let line = format!("{text} ({})\n", std::env::args_os().next().unwrap_or_default().display());
    // Standard error has the same message.
    let _ = File::options().create(true).append(true).open(log).and_then(|mut log| log.write_all(line.as_bytes()));
}
