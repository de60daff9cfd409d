//! The new program's part of a restart.
//!
//! It first does what depends on its options and surroundings, and gives the mount back if that fails. Then it builds the
//! mount from the saved state, which needs no reply from the cluster.

use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use forebay_client::{Cluster, Filesystem};
use forebay_net::ClusterKey;
use forebay_types::InodeId;
use tokio::runtime::Runtime;

use super::state::{self, Saved};
use super::{Call, Handover, Inherited, Restarted};
use crate::daemon::{self, Mount, MountRequest, Signals};
use crate::datasets::DatasetMount;
use crate::fuse::{FuseSession, convert};
use crate::io_limit::LIMITS;
use crate::node::Listener;
use crate::{MountError, guard};

/// How long `rdma=require` may take to connect. Applications are waiting.
const RDMA_TIME: Duration = Duration::from_secs(2);

fn failed(source: io::Error) -> MountError {
    MountError::Start { what: "taking over the mount".into(), source }
}

/// Takes over the mount of this process's previous program, and serves it until it ends. Blocks.
pub fn resume(request: &MountRequest, handover: io::Result<Handover>) -> Result<(), MountError> {
    let handover = handover.map_err(failed)?;
    daemon::set_up_process(&request.options);
    let prepared = catch_unwind(AssertUnwindSafe(|| prepare(request, &handover)));
    let prepared = prepared.unwrap_or_else(|_| Err(MountError::Panicked { text: "see the client's log".into() }));
    let (runtime, cluster, saved, inherited) = prepared.inspect_err(|error| handover.give_back(&error.to_string()))?;
    handover.accept();
    daemon::run_on(runtime, async move {
        let signals = Signals::new()?;
        let mount = take_over(request.clone(), &cluster, (saved, inherited), &handover)?;
        mount.serve(signals).await
    })
}

fn prepare(request: &MountRequest, handover: &Handover) -> Result<(Runtime, Cluster, Saved, Inherited), MountError> {
    let (inherited, state) = handover.open().map_err(failed)?;
    let saved = state::decode(&state)?;
    let (key, runtime) = (ClusterKey::watch(&request.options.key)?, daemon::runtime()?);
    let cluster = runtime.block_on(async {
        let cluster = daemon::cluster(request, key, &daemon::client_name(&request.options));
        let connected = match tokio::time::timeout(RDMA_TIME, cluster.use_rdma(request.options.rdma)).await {
            Ok(connected) => connected.map_err(daemon::cluster_error),
            Err(_) => Err(MountError::Start { what: "RDMA".into(), source: io::ErrorKind::TimedOut.into() }),
        };
        match connected {
            // There is no other program left to serve the mount.
            Err(error) if handover.failure.is_some() => tracing::warn!(%error, "RDMA is not ready"),
            connected => connected?,
        }
        Ok::<_, MountError>(cluster)
    })?;
    Ok((runtime, cluster, saved, inherited))
}

fn take_over(
    mut request: MountRequest,
    cluster: &Cluster,
    (saved, mut inherited): (Saved, Inherited),
    handover: &Handover,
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
    let mut mount = Mount::new(request, fs, session, handover.program());
    (mount.datasets, mount.read_cache) = (datasets, read_cache);
    mount.restart_socket = Some(Listener::inherit(&saved.restart_socket, &mut inherited).map_err(failed)?);
    if mount.request.options.hard {
        cluster.wait_through_outages();
    }
    mount.guard = guard::start(&mount);
    handover.guard.into_iter().for_each(guard::dismiss);
    mount.fs.rejoin(&saved.session);
    if let Some((listener, jobs)) = saved.node {
        mount.start_node_service(Listener::inherit(&listener, &mut inherited).map_err(failed)?, Some(jobs));
    }
    let call = Call(inherited.take(handover.caller).map_err(failed)?.into());
    mount.connections().iter().for_each(|connection| connection.control.resume());
    Handover::end_time_limit();
    let restarted = Restarted {
        mountpoint: mount.session.entry.mountpoint.display().to_string(),
        program: mount.program.display().to_string(),
        version: forebay_program::version().into(),
        pause_ms: state::since(saved.paused_at_ns).as_millis() as u64,
    };
    match &handover.failure {
        Some(reason) => tracing::warn!(reason, "not restarted"),
        None => tracing::info!(restarted.program, restarted.version, restarted.pause_ms, "restarted"),
    }
    call.answer(handover.failure.clone().map_or(Ok(restarted), Err));
    Ok(mount)
}
