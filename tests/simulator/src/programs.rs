//! What runs on a node: a mount, and programs that change files of their own and read those of all others.

mod files;
mod filler;
pub mod habits;
pub mod shared;

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, ClientOptions, Filesystem, InvalidationListener, Recovery};
use forebay_direct::Journal;
use forebay_simulated_os::random::{self, below, one_in, pick};
use forebay_simulated_os::{self as os, Machine};
use forebay_types::{ByteRange, Cred, Errno, InodeId};
use futures::future::BoxFuture;
use tokio::time::sleep;

use crate::model::{Outcome, Window, model};
use crate::plan::Plan;
use crate::site::{self, FILESYSTEM};

/// The directory of all files.
pub const TOP: &str = "top";
/// The directory in which all programs create files.
const SHARED: &str = "shared";
pub static USER: Cred = Cred { uid: 1000, gid: 1000, groups: Vec::new() };
/// The size of the kernel's largest request.
pub const REQUEST_BYTES: usize = 1 << 20;
/// How long an operation may take while only one host has faults. A hung directory tier takes 60 s to fail.
const SLOWEST: Duration = Duration::from_secs(90);
const RETRY: Duration = Duration::from_secs(1);

pub async fn prepare(fs: &Filesystem, top: InodeId) -> Result<(), ClientError> {
    shared::prepare(fs, top).await?;
    fs.mkdir(&USER, top, SHARED.as_bytes(), 0o777).await.map(drop)
}

/// Stands for a kernel that caches nothing. Without one, a client uses its caches for root alone.
struct Kernel;

impl InvalidationListener for Kernel {
    fn forget(&self, _: InodeId) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn forget_names(&self, _: InodeId) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn checks_permissions(&self) -> bool {
        true
    }
}

/// Sets a session up as `forebay-client` does.
async fn mount(plan: &Plan) -> Result<Filesystem, ClientError> {
    let (name, Plan { dirty_limit_bytes, delegates, .. }) = (site::name(Machine::current()), plan.clone());
    let cluster = plan.connect(ClientOptions {
        delegate: delegates,
        dirty_limit_bytes,
        read_around_bytes: 16 << 20,
        ..ClientOptions::default()
    });
    let fs = Filesystem::mount(&cluster, FILESYSTEM, &name).await?;
    model().sessions.push(fs.session());
    if let Err(error) = fs.load_key().await.and(fs.reopen_ended_sessions(&name).await) {
        fs.abandon().await;
        return Err(error);
    }
    fs.set_invalidation_listener(std::sync::Arc::new(Kernel));
    let journal = Journal::create(1 << 30, 0).expect("it takes only address space");
    fs.keep_journal(journal.clone());
    model().journals.insert(Machine::current(), journal);
    fs.respect_reservations();
    fs.set_read_ahead(8 << 20);

    if plan.is_hard {
        cluster.wait_through_outages();
    }
    Ok(fs)
}

pub async fn run_node(plan: &Plan) {
    let fs = loop {
        match attempt("mount", mount(plan)).await {
            Ok(fs) => break fs,
            // Nothing announces the end of the outage.
            Err(_) => sleep(RETRY).await,
        }
    };
    tokio::join!(
        files::run(&fs, plan),
        files::run(&fs, plan),
        files::run_habit(&fs, plan),
        habits::watch(&fs),
        habits::watch_cache(&fs),
        shared::run(&fs),
        filler::run(&fs)
    );
    let window = model().open_window();
    crate::eventually("the last sync", async || Ok(fs.sync_all().await?)).await;
    model().sync(window, None);
    fs.unmount().await.expect("nothing is left to store");
    model().working.remove(&Machine::current());
}

/// Does what the guard of a killed client does. Everything that has returned on its node is durable afterwards.
pub async fn run_guard(plan: &Plan, journal: &Journal) {
    let window = model().open_window();
    let cluster = plan.connect(ClientOptions { delegate: true, ..ClientOptions::default() });
    let recovery = Recovery::open(&cluster, journal.file()).expect("it is whole").expect("it has a session");
    shared::watch_losses(recovery.filesystem());
    recovery.store().await.expect("no outage lasts two hours");
    model().sync(window, None);
    model().count("recoveries");
    recovery.filesystem().abandon().await;
}

/// Says what an error means for its operation. Fails unless a fault explains it.
pub fn explain(what: &str, error: &ClientError, window: Window) -> Outcome {
    tracing::info!(%error, "{what} has failed");
    let mut model = model();
    model.count("errors");
    let window = model.close_window(window);
    match error.errno() {
        Errno::NoSpace | Errno::Quota if window.is_limited => Outcome::Refused,
        Errno::TimedOut | Errno::Io if !window.is_mild => Outcome::Unknown,
        // Only a mount's session outlasts an outage.
        _ if matches!(error, ClientError::SessionEnded) && what == "mount" => Outcome::Unknown,
        _ => panic!("{what} has failed without a reason: {error}; {window:?}"),
    }
}

async fn attempt<T>(what: &str, operation: impl Future<Output = Result<T, ClientError>>) -> Result<T, Outcome> {
    tracing::debug!("{what}");
    let window = model().open_window();
    model().count("operations");
    let result = Box::pin(operation).await.map_err(|error| explain(what, &error, window));
    tracing::trace!("{what} has ended");
    let (took, window) = (os::now() - window.began, model().close_window(window));
    assert!(took < SLOWEST || window.is_limited || !window.is_mild, "{what} took {took:?}");
    result
}

/// [`attempt`] for an operation that stores acknowledged writes. Only an outage can take their space away.
async fn store(what: &str, operation: impl Future<Output = Result<(), ClientError>>) -> Result<(), Outcome> {
    let window = model().open_window();
    let result = attempt(what, operation).await;
    let is_calm = model().close_window(window).is_calm;
    assert!(!is_calm || result != Err(Outcome::Refused), "{what} has found no space for acknowledged writes");
    result
}

/// Waits before a program's next operation. Most of them run just before and after the faults.
async fn think() {
    let until = os::now() + pause();
    sleep(Duration::from_millis(pick(&[0, 2, 30, 300]))).await;
    while os::now() < until && model().busy_at.abs_diff(os::now()) > Duration::from_millis(700) {
        // All programs look at the same instants, which saves most of their turns.
        sleep(Duration::from_millis(500 - os::now().as_millis() as u64 % 500)).await;
    }
}

/// Some seconds, and more in the course of a long fault.
pub fn pause() -> Duration {
    let quiet = os::now().saturating_sub(model().busy_at);
    Duration::from_millis(below(8000 + quiet.as_millis().min(240_000) as usize / 2) as u64)
}

/// Random bytes, bytes that compress, or bytes that other files have too.
fn data(len: usize) -> Bytes {
    let mut bytes = vec![0; if one_in(4) { len.min(777) } else { len }];
    random::fill(&mut bytes, if one_in(4) { below(2) as u64 } else { random::any() });
    Bytes::from(bytes.repeat(len.div_ceil(bytes.len()))).slice(..len)
}

async fn read_file(fs: &Filesystem, path: &str) -> Result<Vec<u8>, ClientError> {
    let (path, range) = shared::split(path);
    let mut replaced = None;
    let ino = loop {
        let ino = fs.resolve(&Cred::ROOT, path).await?.ino;
        match fs.open(&USER, ino, true, false).await {
            // The file was replaced after the lookup. The kernel tries again too.
            Err(ClientError::Posix(Errno::NoEntry | Errno::Stale)) if replaced.replace(ino) != Some(ino) => {}
            opened => break opened.map(|()| ino)?,
        }
    };
    let (mut found, step) = (Vec::new(), pick(&[100_000, REQUEST_BYTES]));
    fs.accessed(ino);
    let result = loop {
        let wanted =
            ByteRange::new(range.offset + found.len() as u64, (range.len - found.len() as u64).min(step as u64));
        let _ahead = fs.read_ahead_of(ino, wanted).await;
        match fs.read(ino, wanted.offset, wanted.len as u32).await.inspect(|part| found.extend_from_slice(part)) {
            Ok(part) if part.len() == step => {}
            last => break last,
        }
    };
    result.and(fs.release(ino).await).map(|()| found)
}

/// Reads a path and compares it with the model: as it is now, or as it was when a snapshot was `taken`.
pub async fn check_path(fs: &Filesystem, path: &str, taken: Option<Window>) -> Result<(), ClientError> {
    let window = model().open_window();
    let found = Box::pin(read_file(fs, path)).await;
    let window = taken.unwrap_or_else(|| model().close_window(window));
    match found {
        Ok(found) => model().check(path, Some(&found), window),
        Err(ClientError::Posix(Errno::NoEntry)) => model().check(path, None, window),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Lists a directory and compares its files with the model.
async fn check_listing(fs: &Filesystem, dir: &str) -> Result<(), ClientError> {
    let window = model().open_window();
    let entries = match async { fs.list(&USER, fs.resolve(&USER, dir).await?.ino).await }.await {
        Err(ClientError::Posix(Errno::NoEntry)) => Vec::new(),
        listed => listed?,
    };
    let (found, window) = (
        Vec::from_iter(entries.iter().map(|entry| format!("{dir}/{}", entry.name.escape_ascii()))),
        model().close_window(window),
    );
    model().check_listing(dir, &found, window);
    Ok(())
}
