//! The old program's part of a restart.
//!
//! Everything slow happens while the mount is served: the check of the new program, a first flush, and emptying the
//! kernel's caches. The pause then covers only the requests in flight and what was written since.
//!
//! An invalidation can block on a request that the paused readers have not taken. The daemon then serves again for a
//! moment, and makes another attempt.

use std::time::Duration;

use forebay_client::Suspension;
use forebay_fuse::session::{Control, own_calls};
use futures::future::{OptionFuture, join_all};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::error::Refusal;
use super::program::Program;
use super::state::{self, Saved};
use super::{Call, Descriptors, Handover, Request};
use crate::daemon::Mount;
use crate::fuse::convert;
use crate::io_limit::LIMITS;

/// The longest that applications wait for the old program.
const PAUSE_LIMIT: Duration = Duration::from_secs(3);
/// How long the work before the pause may take, and the attempts after it.
const PREPARE_TIME: Duration = Duration::from_secs(60);
const ATTEMPTS_TIME: Duration = Duration::from_secs(30);
/// After how long an invalidation counts as blocked, in the first attempt and at most.
const BLOCKED_AFTER: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// How long the mount is served between attempts, and how long hooks that have just called may take.
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(100);
/// Bounds of the time that the new program gets, which is otherwise `timeo`.
const SUCCESSOR_TIME: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(60));

/// Why an attempt has ended.
enum Stop {
    /// A later attempt may succeed. The text says what this one waited for.
    Again(&'static str),
    Refused(Refusal),
}

impl<T: Into<Refusal>> From<T> for Stop {
    fn from(refusal: T) -> Self {
        Self::Refused(refusal.into())
    }
}

fn busy(what: impl Into<String>, time: Duration) -> Refusal {
    Refusal::Busy { what: what.into(), seconds: time.as_secs() }
}

/// Executes the program that `request` asks for. Returns only if the mount stays with this program.
pub(crate) async fn hand_over(mount: &Mount, request: Request, call: &Call) -> Result<!, Refusal> {
    let program = match request.heir {
        Some(heir) if heir.matches(&mount.request) => Program::relay()?,
        Some(_) => return Err(Refusal::OtherMount),
        None => Program::check(request.program.unwrap_or_else(|| mount.program.clone()), mount).await?,
    };
    let prepared = async {
        mount.fs.sync_within_limits().await?;
        let copies = OptionFuture::from(mount.session.passthrough.as_ref().map(|copies| copies.pause())).await;
        let warming = OptionFuture::from(mount.datasets.as_ref().ok().map(|datasets| datasets.pause_warming())).await;
        let uncached = mount.session.empty_kernel_caches().await;
        mount.fs.sync_within_limits().await?;
        Ok::<_, Refusal>((copies, warming, uncached))
    };
    let late = |_| busy("its data to be flushed and the kernel's caches to be emptied", PREPARE_TIME);
    let _prepared = timeout(PREPARE_TIME, prepared).await.map_err(late)??;
    let (until, mut blocked_after) = (Instant::now() + ATTEMPTS_TIME, BLOCKED_AFTER.0);
    loop {
        match attempt(mount, &program, call, blocked_after).await {
            Err(Stop::Again(what)) if Instant::now() >= until => return Err(busy(what, ATTEMPTS_TIME)),
            Err(Stop::Again(what)) => tracing::debug!(what, "the restart waits"),
            Err(Stop::Refused(refusal)) => return Err(refusal),
        }
        blocked_after = (blocked_after * 3 / 2).min(BLOCKED_AFTER.1);
        sleep(BETWEEN_ATTEMPTS).await;
    }
}

/// The paused sessions of a mount. Dropping this resumes them.
struct Paused(Vec<Control>);

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.iter().for_each(Control::resume);
    }
}

impl Paused {
    fn new(mount: &Mount) -> Self {
        let controls: Vec<Control> = mount.connections().iter().map(|connection| connection.control.clone()).collect();
        controls.iter().for_each(Control::pause);
        Self(controls)
    }

    fn describe_unfinished(&self) -> String {
        match self.0.iter().flat_map(Control::unfinished).next() {
            Some((opcode, thread)) => format!("a {} request of thread {thread}", opcode.name()),
            None => "a write through a bypass channel".into(),
        }
    }
}

async fn attempt(mount: &Mount, program: &Program, call: &Call, blocked_after: Duration) -> Result<!, Stop> {
    const HOOKS: Stop = Stop::Again("a Prolog or an Epilog, or the flush of a job that has ended");
    let _hooks = match &mount.node {
        Some(node) => Some(node.pause(BETWEEN_ATTEMPTS).await.ok_or(HOOKS)?),
        None => None,
    };
    let (paused_at_ns, until) = (state::now_ns(), Instant::now() + PAUSE_LIMIT);
    let (_unlimited, channels, paused) = (LIMITS.lift(), mount.session.channels.pause(), Paused::new(mount));
    let drained = async {
        channels.until_idle().await;
        join_all(paused.0.iter().map(Control::until_drained)).await;
    };
    within((until, blocked_after), drained, || paused.describe_unfinished()).await?;
    join_all(paused.0.iter().map(Control::park_lock_waits)).await;
    let flushed = async {
        mount.fs.sync_within_limits().await?;
        // Reporting a loss changes its file.
        mount.session.traffic.jobs.until_losses_are_assigned().await;
        let (suspension, ()) = tokio::join!(mount.fs.suspend(), mount.report_last_counts());
        Ok::<_, Refusal>((suspension?, own_calls::hold().await))
    };
    let what = || format!("the storage hosts, with {} bytes left to flush", mount.fs.dirty_bytes());
    let (suspension, _held) = within((until, blocked_after), flushed, what).await??;
    if mount.fs.dirty_bytes() > 0 || mount.fs.operations_not_sent() > 0 {
        return Err(Stop::Again("its last changes to be flushed"));
    }
    let mut descriptors = Descriptors::default();
    let saved = state::encode(&save(mount, &suspension, paused_at_ns, &mut descriptors)?);
    let time_limit = mount.request.options.timeout.clamp(SUCCESSOR_TIME.0, SUCCESSOR_TIME.1);
    let mut handover = Handover::new([&mount.program, &program.path], (&saved, &call.0), &mut descriptors, time_limit)?;
    (handover.guard, handover.is_relay) = (mount.guard, program.is_relay);
    program.confirm()?;
    tracing::info!(program = %program.path.display(), state_bytes = saved.len(), "handing the mount over");
    channels.end_all();
    let reason = handover.execute(descriptors).to_string();
    Err(Refusal::Program { program: program.path.clone(), reason }.into())
}

/// Runs a part of the pause, unless that lasts past `until` or an invalidation blocks. `what` says what it waits for.
async fn within<T>(
    (until, blocked_after): (Instant, Duration),
    work: impl Future<Output = T>,
    what: impl FnOnce() -> String,
) -> Result<T, Stop> {
    tokio::select! {
        biased;
        done = timeout_at(until, work) => done.map_err(|_| busy(what(), PAUSE_LIMIT).into()),
        () = own_calls::until_busy_for(blocked_after) => Err(Stop::Again("the kernel to drop the pages of a file")),
    }
}

fn save(
    mount: &Mount,
    suspension: &Suspension,
    paused_at_ns: u64,
    descriptors: &mut Descriptors,
) -> std::io::Result<Saved> {
    let (saved_at_ns, (main, cached)) = (state::now_ns(), mount.session.save(descriptors)?);
    let writes = |access: i32| access != nix::libc::O_RDONLY;
    let open = main.files.iter().flat_map(|file| file.handles.iter().map(|(_, access)| (file.ino, writes(*access))));
    Ok(Saved {
        paused_at_ns,
        saved_at_ns,
        session: suspension.save(open.collect(), cached),
        lineage: mount.lineage.clone(),
        root: convert::inode(forebay_fuse::abi::NodeId::ROOT),
        is_rule_read_only: mount.request.options.is_rule_read_only,
        main,
        datasets: match &mount.datasets {
            Ok(datasets) => Ok(datasets.save(descriptors)?),
            Err(reason) => Err(reason.clone()),
        },
        read_cache: mount.read_cache.as_ref().map(|file| descriptors.add(file)).transpose()?,
        node: mount.node.as_ref().map(|node| node.save(descriptors)).transpose()?,
        restart_socket: mount.restart_socket.as_ref().map(|socket| socket.save(descriptors)).transpose()?,
        io_limits: LIMITS.all(),
    })
}
