//! The new program's part of a restart, and of a [takeover](crate::takeover).
//!
//! It first does what depends on its options and surroundings, and gives the mount back if that fails. Then it builds the
//! mount from the saved state, which needs no reply from the cluster.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Duration;

use forebay_client::{Cluster, Filesystem};
use forebay_net::ClusterKey;
use forebay_types::InodeId;
use tokio::runtime::Runtime;

use super::relay::{self, Heir, Offer};
use super::state::{self, Saved};
use super::{Call, Handover, Inherited, Restarted};
use crate::daemon::{self, Mount, MountRequest, Signals};
use crate::datasets::DatasetMount;
use crate::fuse::{FuseSession, convert};
use crate::io_limit::LIMITS;
use crate::mounts::MountEntry;
use crate::node::Listener;
use crate::{MountError, guard};

/// How long `rdma=require` may take to connect. Applications are waiting.
const RDMA_TIME: Duration = Duration::from_secs(2);

fn failed(source: io::Error) -> MountError {
    MountError::Start { what: "taking over the mount".into(), source }
}

/// Takes over the mount of this process's previous program, calls `ready`, and serves it until it ends. Blocks.
pub fn resume(request: &MountRequest, handover: io::Result<Handover>, ready: impl FnOnce()) -> Result<(), MountError> {
    let mut handover = handover.map_err(failed)?;
    if handover.is_relay && handover.failure.is_none() {
        handover.failure = Some(format!("the new client could not take over: {}", relay::pass_on(&mut handover)));
    }
    daemon::set_up_process(&request.options);
    let prepared = catch_unwind(AssertUnwindSafe(|| {
        let mut inherited = handover.copy_descriptors().map_err(failed)?;
        let saved = read_state(&mut inherited, handover.state)?;
        // There is no other program left to serve the mount.
        let is_last = handover.failure.is_some() || handover.is_takeover();
        connect(request, is_last).map(|(runtime, cluster)| (runtime, cluster, saved, inherited))
    }));
    let prepared = prepared.unwrap_or_else(|_| Err(MountError::Panicked { text: "see the client's log".into() }));
    let (runtime, cluster, saved, inherited) = prepared.inspect_err(|error| handover.give_back(&error.to_string()))?;
    handover.close_descriptors();
    daemon::run_on(runtime, async move {
        let signals = Signals::new()?;
        let (paused_at_ns, mut inherited) = (saved.paused_at_ns, inherited);
        let call = handover.caller.map(|caller| inherited.take(caller)).transpose().map_err(failed)?;
        let mount = take_over(request.clone(), &cluster, (saved, inherited), (handover.program(), Some(&handover)))?;
        report(&mount, &handover, call.map(|it| Call(it.into())), state::since(paused_at_ns).as_millis() as u64);
        ready();
        mount.serve(signals).await
    })
}

/// Takes over `mount` from the daemon in another process, calls `ready`, and serves the mount until it ends. Blocks.
pub(crate) fn inherit(
    request: &MountRequest,
    mount: &MountEntry,
    heir: Heir,
    ready: impl FnOnce(),
) -> Result<(), MountError> {
    let refused = |source| MountError::Start {
        what: format!("taking {} over from the client that serves it", mount.mountpoint.display()),
        source,
    };
    daemon::set_up_process(&request.options);
    super::check(request, state::VERSION)?;
    let ((runtime, cluster), program) = (connect(request, false)?, crate::program::path().map_err(failed)?);
    daemon::run_on(runtime, async move {
        let signals = Signals::new()?;
        let (offer, mut inherited) = match Offer::request(mount, heir) {
            // A stop signal has come, and the mount stays where it is.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            offered => offered.map_err(refused)?,
        };
        let saved = read_state(&mut inherited, offer.state);
        let answered = offer.answer(saved.as_ref().map(drop).map_err(ToString::to_string));
        let saved = saved?;
        answered.map_err(refused)?;
        let paused_at_ns = saved.paused_at_ns;
        let mount = take_over(request.clone(), &cluster, (saved, inherited), (program, None))?;
        tracing::info!(pause_ms = state::since(paused_at_ns).as_millis() as u64, "inherited the mount");
        ready();
        mount.serve(signals).await
    })
}

/// Returns the previous program's state, if this one can continue from it.
fn read_state(inherited: &mut Inherited, number: RawFd) -> Result<Saved, MountError> {
    let saved = state::decode(&inherited.read_state(number).map_err(failed)?)?;
    saved.session.check_level().map_err(daemon::cluster_error)?;
    Ok(saved)
}

fn connect(request: &MountRequest, may_lack_rdma: bool) -> Result<(Runtime, Cluster), MountError> {
    let (key, runtime) = (ClusterKey::watch(&request.options.key)?, daemon::runtime()?);
    let cluster = runtime.block_on(async {
        let cluster = daemon::cluster(request, key, &daemon::client_name(&request.options));
        let connected = match tokio::time::timeout(RDMA_TIME, cluster.use_rdma(request.options.rdma)).await {
            Ok(connected) => connected.map_err(daemon::cluster_error),
            Err(_) => Err(MountError::Start { what: "RDMA".into(), source: io::ErrorKind::TimedOut.into() }),
        };
        match connected {
            Err(error) if may_lack_rdma => tracing::warn!(%error, "RDMA is not ready"),
            connected => connected?,
        }
        Ok::<_, MountError>(cluster)
    })?;
    Ok((runtime, cluster))
}

/// Only an [heir](relay) has no `handover`.
fn take_over(
    mut request: MountRequest,
    cluster: &Cluster,
    (saved, mut inherited): (Saved, Inherited),
    (program, handover): (PathBuf, Option<&Handover>),
) -> Result<Mount, MountError> {
    request.options.is_rule_read_only = saved.is_rule_read_only;
    if saved.root != InodeId::ROOT {
        convert::set_root(saved.root);
    }
    let fs = Filesystem::resume(cluster, &saved.session, state::since(saved.saved_at_ns));
    daemon::configure(&fs, &request.options);
    let read_cache =
        saved.read_cache.map(|number| inherited.take(number).map(File::from)).transpose().map_err(failed)?;
    if let Some(Err(error)) = read_cache.as_ref().map(|file| daemon::cache_reads(&fs, file, &request.options)) {
        tracing::warn!(%error, "continuing without the read cache");
    }
    saved.io_limits.into_iter().for_each(|limit| LIMITS.set(limit));
    let session = FuseSession::resume(fs.clone(), &request, saved.main, &mut inherited)?;
    let datasets = match saved.datasets {
        Ok(datasets) => Ok(DatasetMount::resume(&fs, &session, &request, datasets, &mut inherited).map_err(failed)?),
        Err(reason) => Err(reason),
    };
    let mut mount = Mount::new(request, fs, session, program);
    (mount.datasets, mount.read_cache, mount.lineage) = (datasets, read_cache, saved.lineage);
    let restart_socket = saved.restart_socket.map(|socket| Listener::inherit(&socket, &mut inherited));
    mount.restart_socket = restart_socket.transpose().map_err(failed)?;
    if mount.request.options.hard {
        cluster.wait_through_outages();
    }
    if let Some((listener, jobs)) = saved.node {
        mount.start_node_service(Listener::inherit(&listener, &mut inherited).map_err(failed)?, Some(jobs));
    }
    // In this order, because two guards would start two successors.
    handover.and_then(|it| it.guard).into_iter().for_each(guard::dismiss);
    mount.start_guard();
    handover.map_or(Ok(()), Handover::take_name).map_err(failed)?;
    mount.fs.rejoin(&saved.session);
    for connection in mount.connections() {
        if handover.is_some_and(Handover::is_takeover) {
            connection.resend().map_err(failed)?;
        }
        connection.control.resume();
    }
    Handover::end_time_limit();
    Ok(mount)
}

fn report(mount: &Mount, handover: &Handover, call: Option<Call>, pause_ms: u64) {
    let Some(call) = call else {
        return tracing::warn!(pause_ms, "took over the mount from a client that was killed");
    };
    let restarted = Restarted {
        mountpoint: mount.session.entry.mountpoint.display().to_string(),
        program: mount.program.display().to_string(),
        version: forebay_program::version().into(),
        pause_ms,
    };
    match &handover.failure {
        Some(reason) => tracing::warn!(reason, "not restarted"),
        None => tracing::info!(restarted.program, restarted.version, restarted.pause_ms, "restarted"),
    }
    call.answer(handover.failure.clone().map_or(Ok(restarted), Err));
}
