//! Continues a mount whose daemon was killed, on kernels that can resend requests.
//!
//! The [guard](crate::guard) holds the mount's descriptors, so the kernel sees only a pause. The daemon keeps [`notes`] in its
//! journal of all that the kernel or a job relies on. After a kill, the guard waits until the kernel's [`caches`] have
//! expired, and stores the daemon's work. It then builds the [`state`] that a [restart](crate::restart) would have saved,
//! and starts a successor with it. That has the unanswered requests resent, and ends the guard. Meanwhile the
//! guard fails the requests of killed programs, which could not end otherwise.
//!
//! Invariant: the successor has everything that programs saw succeed. Otherwise the guard aborts the mount.

mod caches;
pub(crate) mod notes;
mod state;

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use forebay_client::{ClientError, Recovery};
use forebay_direct::monotonic_ns;
use forebay_fuse::session::{SkippedFlush, Standby, has_stopped};
use forebay_fuse::transport::{Device, inherited};
use forebay_types::{InodeId, LockKind};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::daemon::Mount;
use crate::fuse::connection::Connection;
use crate::fuse::convert;
use crate::restart::state::{SavedConnection, SavedListener, encode};
use crate::restart::{Descriptors, Handover};
pub(crate) use notes::{Note, Noted};

/// The time within which `restart=` counts deaths.
const CRASH_LOOP_TIME: Duration = Duration::from_secs(60);
/// How long a killed daemon's threads may take to exit. After the first time, one may stay in an uninterruptible wait, which
/// only a successor can end.
const EXIT_TIME: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(5));
/// Nothing signals a thread's exit, and only a thread that blocks could wait for the connection's end.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the guard looks for killed programs. Nothing tells it of a signal.
const KILLED_INTERVAL: Duration = Duration::from_millis(500);

/// The part of a mount's state that does not change while one daemon serves it. Descriptors have the guard's numbers.
#[derive(Serialize, Deserialize)]
pub(crate) struct Plan {
    handover: Handover,
    most_takeovers: u32,
    lineage: Lineage,
    root: InodeId,
    is_rule_read_only: bool,
    has_passthrough: bool,
    main: SavedConnection,
    /// The connections of the dataset mount and whether the daemon has created its directory, or why there is none.
    datasets: Result<([SavedConnection; 2], bool), String>,
    read_cache: Option<RawFd>,
    node_socket: Option<SavedListener>,
    restart_socket: Option<SavedListener>,
}

/// What a daemon knows of those that have served its mount before.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// The pid by which the hooks recognize the mount.
    pub first_pid: u32,
    /// The recent deaths, by [`monotonic_ns`].
    deaths_ns: Vec<u64>,
}

impl Default for Lineage {
    fn default() -> Self {
        Self { first_pid: std::process::id(), deaths_ns: Vec::new() }
    }
}

impl Lineage {
    fn after_death(&self) -> Self {
        let now_ns = monotonic_ns();
        let is_recent = |at_ns: &u64| now_ns - at_ns < CRASH_LOOP_TIME.as_nanos() as u64;
        Self { deaths_ns: self.deaths_ns.iter().copied().filter(is_recent).chain([now_ns]).collect(), ..*self }
    }
}

/// Why no successor continues a mount.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    /// The mount was ending anyway.
    #[error("it has ended")]
    Ended,
    #[error("its client has died {0} times within a minute; see the mount option restart=")]
    CrashLoop(usize),
    #[error("work was lost, and the jobs that it concerns may not know")]
    Loss,
    #[error("the killed client's threads do not exit")]
    Running,
    #[error("it has not been served again within timeo, {0} s; see 'forebay status'")]
    Late(u64),
    #[error("the new client has ended ({0}); see above")]
    Successor(std::process::ExitStatus),
    #[error(transparent)]
    Cluster(#[from] ClientError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Plan {
    /// Returns `None` if no successor can continue this mount. The guard must inherit `descriptors`.
    pub fn of(mount: &Mount, descriptors: &mut Descriptors) -> io::Result<Option<Self>> {
        if !notes::are_kept() {
            return Ok(None);
        }
        let mut save = |connection: &Connection| {
            // The kernel resends these too.
            io::Result::Ok(SavedConnection { lock_waits: Vec::new(), ..connection.save(descriptors)? })
        };
        let main = save(&mount.session.connection)?;
        let datasets = match &mount.datasets {
            Ok(it) => Ok(([save(&it.connections[0])?, save(&it.connections[1])?], it.created)),
            Err(reason) => Err(reason.clone()),
        };
        Ok(Some(Self {
            most_takeovers: mount.request.options.takeovers,
            lineage: mount.lineage.clone(),
            root: convert::inode(forebay_fuse::abi::NodeId::ROOT),
            is_rule_read_only: mount.request.options.is_rule_read_only,
            has_passthrough: mount.session.passthrough.is_some(),
            main,
            datasets,
            read_cache: mount.read_cache.as_ref().map(|file| descriptors.add(file)).transpose()?,
            node_socket: mount.node.as_ref().map(|node| node.save_socket(descriptors)).transpose()?,
            restart_socket: mount.restart_socket.as_ref().map(|socket| socket.save(descriptors)).transpose()?,
            handover: Handover::for_guard(&mount.program, descriptors)?,
        }))
    }

    /// Call it when the guard starts.
    pub fn prepare(&self) {
        if self.root != InodeId::ROOT {
            convert::set_root(self.root);
        }
    }

    /// The device of the main mount, if it is a loop device.
    pub fn loop_device(&self) -> Option<&str> {
        self.main.fstype.starts_with("fuseblk").then_some(&self.main.device)
    }

    /// Closes the guard's descriptors, so that the dataset mount ends and the hooks find no client.
    pub fn give_up(&self) {
        self.handover.close_descriptors();
    }

    /// Lets killed programs end, until it is dropped. Collects their closes on the main mount.
    async fn release_killed(&self, flushes: &mut Vec<SkippedFlush>) -> std::convert::Infallible {
        // Many takeovers are over by then.
        sleep(KILLED_INTERVAL).await;
        let standby = |it: &SavedConnection| Standby::new(&inherited::duplicate(it.lanes[0])?.into(), it.write_bytes);
        let mut main =
            standby(&self.main).inspect_err(|error| tracing::info!(%error, "killed programs must wait")).ok();
        // A dataset mount may have been unmounted.
        let mut others = Vec::from_iter(self.datasets.iter().flat_map(|it| &it.0).filter_map(|it| standby(it).ok()));
        let mut pause = KILLED_INTERVAL;
        loop {
            let has_released = main.as_mut().is_some_and(|main| main.release_killed(flushes));
            let has_released = others.iter_mut().fold(has_released, |any, it| any | it.release_killed(&mut Vec::new()));
            pause = if has_released { POLL_INTERVAL / 10 } else { (pause * 2).min(KILLED_INTERVAL) };
            // The signals are only in `/proc`.
            sleep(pause).await;
        }
    }

    /// Starts a successor, which kills this process. Returns only if none will serve the mount. `store` stores the daemon's
    /// work, and `check` fails if any has been dropped.
    pub async fn take_over(
        &self,
        (recovery, journal, noted): (&Recovery, &File, &Noted),
        (store, check): (impl Future<Output = Result<(), ClientError>>, impl Fn() -> Result<(), Refusal>),
        time_limit: Duration,
    ) -> Refusal {
        let lineage = self.lineage.after_death();
        let attempt = async {
            let device = Device::from(inherited::duplicate(self.main.lanes[0])?);
            if !noted.is_serving || !device.is_connected() {
                return Err(Refusal::Ended);
            } else if lineage.deaths_ns.len() > self.most_takeovers as usize {
                return Err(Refusal::CrashLoop(lineage.deaths_ns.len()));
            } else if noted.has_unreported_loss {
                return Err(Refusal::Loss);
            }
            let started = async {
                let open = noted.files.keys().map(|ino| convert::node(*ino));
                let stored = async {
                    tokio::select! {
                        expired = caches::expire(&device, journal, open) => expired?,
                        never = recovery.renew_leases() => match never {},
                    }
                    Ok::<_, Refusal>(store.await?)
                };
                let mut flushes = Vec::new();
                tokio::select! {
                    stored = stored => stored?,
                    never = self.release_killed(&mut flushes) => match never {},
                }
                for flush in &flushes {
                    let ino = convert::inode(flush.node);
                    if noted.files.get(&ino).is_some_and(|handles| handles.contains_key(&flush.handle.0)) {
                        recovery.filesystem().unlock_all(ino, LockKind::Posix, flush.lock_owner.0).await?;
                    }
                }
                let mut completed = recovery.completed_requests().await?;
                completed.extend(noted.completed.iter().copied());
                let cached = noted.files.keys().copied().collect();
                let (_suspension, session) = recovery.hand_over(noted.opens().collect(), cached).await?;
                check()?;
                let mut saved = state::build(self, noted, session, (completed.into_iter().collect(), lineage));
                saved.main.writers.extend(state::dead_writers(noted, &flushes));
                let mut successor = self.handover.spawn(&encode(&saved))?;
                Ok(successor.wait().await?)
            };
            let disconnected = async {
                while device.is_connected() {
                    // Waiting on the device would also wake for every request.
                    sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                ended = started => ended,
                () = disconnected => Err(Refusal::Ended),
            }
        };
        match timeout(time_limit, attempt).await {
            Ok(ended) => ended.map_or_else(|refusal| refusal, Refusal::Successor),
            Err(_) => Refusal::Late(time_limit.as_secs()),
        }
    }
}

/// Waits until no thread of a killed daemon can change its journal or read a request. Blocks.
pub(crate) fn wait_for_exit(daemon: u32) -> Result<(), Refusal> {
    let began = Instant::now();
    while !has_stopped(daemon, began.elapsed() >= EXIT_TIME.0) {
        if began.elapsed() >= EXIT_TIME.1 {
            return Err(Refusal::Running);
        }
        // Nothing signals that a thread of another process has stopped.
        std::thread::sleep(POLL_INTERVAL / 10);
    }
    Ok(())
}
