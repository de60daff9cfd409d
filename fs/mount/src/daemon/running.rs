//! A mount that is being served: waits for what ends or restarts it, and then flushes and unmounts.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, Filesystem};
use forebay_control::node::{Fault, FaultClass};
use forebay_types::Errno;
use futures::future::OptionFuture;
use nix::libc::EBUSY;
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::{MountRequest, PANIC, client_name};
use crate::datasets::DatasetMount;
use crate::fuse::FuseSession;
use crate::fuse::connection::Connection;
use crate::mounts::MountEntry;
use crate::node::{DataPaths, Listener, NodeServer, Service, StopRequest};
use crate::restart::Call;
use crate::restart::predecessor::hand_over;
use crate::restart::state::SavedJobs;
use crate::takeover::{Lineage, Note, notes};
use crate::{MountError, guard};

/// How long shutdown waits for requests in flight, beyond their own deadline.
const GRACE: Duration = Duration::from_secs(5);
/// How long shutdown waits for the hosts to take the last per-job counts.
const LAST_REPORT_TIME: Duration = Duration::from_millis(300);
/// How long an unmount is retried on `EBUSY`, to allow for processes that are just exiting.
const UNMOUNT_RETRY_TIME: Duration = Duration::from_secs(1);

/// Why the daemon is exiting.
pub(super) enum End {
    /// The kernel has ended the mount.
    Unmounted,
    /// SIGTERM or SIGINT.
    Asked,
    /// A forced unmount, which leaves unflushed work to the guard.
    Forced,
    /// A thread or task has panicked.
    Panicked,
}

/// The handlers of SIGTERM and SIGINT.
pub(crate) struct Signals([Signal; 2]);

impl Signals {
    pub fn new() -> Result<Self, MountError> {
        let handle = |kind| signal(kind).map_err(|source| MountError::Start { what: "signal handlers".into(), source });
        Ok(Self([handle(SignalKind::terminate())?, handle(SignalKind::interrupt())?]))
    }

    async fn next(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

/// The processes that use a mount.
async fn holders(entry: &MountEntry) -> Vec<String> {
    let entry = entry.clone();
    tokio::task::spawn_blocking(move || entry.holders()).await.unwrap_or_default()
}

/// A running mount.
pub(crate) struct Mount {
    pub request: MountRequest,
    pub fs: Filesystem,
    pub session: FuseSession,
    /// The path from which this program was started.
    pub program: PathBuf,
    /// The dataset mount, or why there is none.
    pub datasets: Result<Arc<DatasetMount>, String>,
    pub read_cache: Option<File>,
    pub node: Option<NodeServer>,
    pub restart_socket: Option<Listener>,
    /// The pid of the [guard].
    pub guard: Option<u32>,
    pub lineage: Lineage,
    /// While the journal has this, the guard starts a successor after a kill.
    serving: Option<forebay_direct::Record>,
    stop_requests: (mpsc::Sender<StopRequest>, mpsc::Receiver<StopRequest>),
}

impl Mount {
    /// A mount that has none of the optional parts yet.
    pub fn new(request: MountRequest, fs: Filesystem, session: FuseSession, program: PathBuf) -> Self {
        let (datasets, stop_requests) = (Err(String::new()), mpsc::channel(1));
        Self {
            request,
            fs,
            session,
            program,
            datasets,
            read_cache: None,
            node: None,
            restart_socket: None,
            guard: None,
            lineage: Lineage::default(),
            serving: None,
            stop_requests,
        }
    }

    /// Call it from the main thread, once the mount has all its parts.
    pub fn start_guard(&mut self) {
        self.serving = notes::keep(|| Note::Serving);
        self.guard = guard::start(self);
    }

    /// Serves the node socket. `jobs` are those of the previous program, after a restart.
    pub fn start_node_service(&mut self, listener: Listener, jobs: Option<SavedJobs>) {
        let paths = DataPaths {
            cluster: self.fs.cluster().clone(),
            traffic: self.session.traffic.clone(),
            channels: self.session.channels.clone(),
            datasets: self.datasets.clone(),
            inherited_bytes: jobs.as_ref().map(|jobs| jobs.bytes).unwrap_or_default(),
        };
        let (passthrough, stop) = (self.session.passthrough.clone(), self.stop_requests.0.clone());
        let mount = (self.session.entry.mountpoint.as_path(), self.lineage.first_pid);
        let service = Service::new(self.fs.clone(), passthrough, paths, mount, stop);
        self.node = Some(NodeServer::start(listener, service, jobs));
    }

    /// The FUSE connections of the main mount and of the dataset mounts.
    pub fn connections(&self) -> Vec<&Connection> {
        let of_datasets = self.datasets.iter().flat_map(|datasets| &datasets.connections);
        std::iter::once(&self.session.connection).chain(of_datasets).collect()
    }

    /// Serves until the mount ends, and flushes.
    pub async fn serve(mut self, mut signals: Signals) -> Result<(), MountError> {
        if let Some(address) = self.request.options.metrics {
            let is_successor = self.lineage.first_pid != std::process::id();
            tokio::spawn(crate::metrics::serve(address, self.fs.clone(), self.session.traffic.clone(), is_successor));
        }
        let reports = self.session.traffic.accounting.get().cloned().map(|accounting| {
            tokio::spawn(accounting.keep_reporting(self.fs.clone(), client_name(&self.request.options)))
        });
        let end = self.until_end(&mut signals).await;
        self.serving = None;
        // The flush may take long. Meanwhile no restart may begin, and after a panic no hook may find a working client.
        self.restart_socket = None;
        let mut node = self.node.take();
        if let Some(node) = node.take_if(|_| matches!(end, End::Panicked)) {
            node.stop().await;
        }
        if let Some(reports) = reports {
            reports.abort();
            self.report_last_counts().await;
        }
        let result = self.finish(end).await;
        if let Some(node) = node {
            node.stop().await;
        }
        result
    }

    /// Reports the jobs' I/O. The last counts are lost if the hosts do not answer in time.
    pub async fn report_last_counts(&self) {
        if let Some(accounting) = self.session.traffic.accounting.get() {
            let _ = timeout(LAST_REPORT_TIME, accounting.report(&self.fs, &client_name(&self.request.options))).await;
        }
    }

    async fn until_end(&mut self, signals: &mut Signals) -> End {
        loop {
            tokio::select! {
                biased;
                _ = PANIC.wait() => return End::Panicked,
                ended = &mut self.session.ended => {
                    if let Ok(Err(error)) = ended {
                        tracing::error!(%error, "the FUSE connection failed");
                    }
                    return End::Unmounted;
                }
                () = signals.next() => return End::Asked,
                Some(Ok(())) = OptionFuture::from(self.guard.map(guard::until_replaceable)) => {
                    tracing::warn!("the client's guard has died: starting another");
                    self.guard.into_iter().for_each(guard::dismiss);
                    self.guard = guard::start(self);
                }
                Some(stop_request) = self.stop_requests.1.recv() => {
                    if stop_request.force {
                        // This fails only if the caller has gone away.
                        let _ = stop_request.answer.send(Ok(()));
                        return End::Forced;
                    }
                    let left = self.leave().await;
                    let ends = left.is_ok();
                    let _ = stop_request.answer.send(left);
                    if ends {
                        return End::Unmounted;
                    }
                }
                Some(caller) = OptionFuture::from(self.restart_socket.as_ref().map(Listener::accept)) => {
                    if let Some(end) = Box::pin(self.restart(caller, signals)).await {
                        return end;
                    }
                }
            }
        }
    }

    /// Handles a connection to the restart socket. Returns only if this program stays, with the reason if it must end.
    async fn restart(&self, caller: UnixStream, signals: &mut Signals) -> Option<End> {
        let read = Call::read(caller).await;
        let (call, request) = read.inspect_err(|error| tracing::info!(%error, "invalid request to restart")).ok()?;
        tokio::select! {
            biased;
            _ = PANIC.wait() => Some(End::Panicked),
            () = signals.next() => Some(End::Asked),
            Err(refusal) = hand_over(self, request, &call) => {
                tracing::warn!(reason = %refusal, "not restarted");
                call.answer(Err(refusal.to_string()));
                None
            }
        }
    }

    /// Flushes, and unmounts unless the mount is busy.
    async fn leave(&self) -> Result<(), Fault> {
        let infra = |code: &str, text: String| crate::node::fault(FaultClass::Infra, code, text);
        let flushed = match timeout(self.request.options.timeout, self.fs.sync_all()).await {
            Ok(flushed) => flushed.map_err(|error| error.to_string()),
            Err(_) => Err(format!(
                "{} bytes are left after {} s",
                self.fs.dirty_bytes(),
                self.request.options.timeout.as_secs()
            )),
        };
        let remedy = if self.has_guard() { "--force leaves it to the guard" } else { "--force discards it" };
        flushed.map_err(|reason| infra("E-FLUSH", format!("cannot flush all data: {reason}; {remedy}")))?;
        let busy = |entry: &MountEntry, holders: Vec<String>| {
            let by = if holders.is_empty() { String::new() } else { format!(" by {}", holders.join(", ")) };
            infra("E-MOUNT-BUSY", format!("{} is in use{by}; end them, or use --force", entry.mountpoint.display()))
        };
        // The dataset mount is only inspected here: it must stay mounted if the main mount turns out to be busy.
        for entry in self.datasets.iter().flat_map(|datasets| datasets.entries()) {
            let holders = holders(entry).await;
            if !holders.is_empty() {
                return Err(busy(entry, holders));
            }
        }
        match self.unmount(false).await {
            Ok(()) => Ok(()),
            Err(error) if error.raw_os_error() == Some(EBUSY) => {
                Err(busy(&self.session.entry, holders(&self.session.entry).await))
            }
            Err(error) => Err(infra("E-MOUNT-UMOUNT", format!("umount failed: {error}"))),
        }
    }

    /// Unmounts on a separate thread, because the kernel may send requests before `umount` returns.
    async fn unmount(&self, lazy: bool) -> io::Result<()> {
        let entry = self.session.entry.clone();
        tokio::task::spawn_blocking(move || entry.unmount(lazy)).await.map_err(io::Error::other)?
    }

    /// Unmounts, retrying briefly on `EBUSY`. A process that has just exited may not have released its last file yet,
    /// and nothing reports when it has.
    async fn unmount_soon(&self) -> io::Result<()> {
        let until = Instant::now() + UNMOUNT_RETRY_TIME;
        loop {
            match self.unmount(false).await {
                Err(error) if error.raw_os_error() == Some(EBUSY) && Instant::now() < until => {
                    tokio::time::sleep(UNMOUNT_RETRY_TIME / 20).await;
                }
                done => return done,
            }
        }
    }

    pub(super) async fn finish(self, end: End) -> Result<(), MountError> {
        if let Ok(datasets) = self.datasets.clone() {
            // It logs its own failure.
            let _ = tokio::task::spawn_blocking(move || datasets.unmount()).await;
        }
        match end {
            End::Unmounted => {}
            End::Panicked => tracing::error!("the mount is broken after a panic: flushing, then exiting"),
            End::Asked => {
                if let Err(error) = self.unmount_soon().await {
                    tracing::warn!(%error, "mount is still in use: detached it, so its open files will fail");
                    self.log_unmount(true).await;
                }
            }
            End::Forced => {
                // Otherwise the kernel would ask this mount to flush, and wait for that.
                if self.session.entry.is_blkdev()
                    && let Err(error) = self.session.entry.abort()
                {
                    tracing::warn!(%error, "cannot abort the FUSE connection");
                }
                self.log_unmount(true).await;
                // No destructor may empty the journal.
                std::mem::forget(self.fs.clone());
                if !self.has_guard() {
                    // If the cluster cannot be notified in time, the session expires by itself.
                    let _ = timeout(Duration::from_secs(1), self.fs.abandon()).await;
                }
                return Ok(());
            }
        }
        self.session.channels.close();
        if !self.session.in_flight.close(self.request.options.timeout + GRACE).await {
            tracing::warn!("requests were still in flight at shutdown");
        }
        // If the flush runs out of time, the guard continues it, so no destructor may empty the journal.
        std::mem::forget(self.fs.clone());
        let dirty = self.fs.dirty_bytes();
        let flushed = match timeout(self.request.options.timeout + GRACE, self.end_session()).await {
            Ok(flushed) => flushed,
            Err(_) => Err(ClientError::TimedOut {
                timeout_ms: (self.request.options.timeout + GRACE).as_millis() as u64,
                reason: format!("{} bytes are still dirty", self.fs.dirty_bytes()),
            }),
        };
        tracing::info!(dirty, flushed = flushed.is_ok(), "ended");
        flushed.map_err(|source| MountError::Flush { source })
    }

    /// Flushes. What an outage keeps from being stored is left to the guard, with the session.
    async fn end_session(&self) -> Result<(), ClientError> {
        let flushed = self.fs.sync_all().await;
        let is_outage = flushed.as_ref().is_err_and(|error| matches!(error.errno(), Errno::TimedOut | Errno::Io));
        let has_work = self.fs.dirty_bytes() + self.fs.operations_not_sent() > 0;
        if !(is_outage && has_work && self.has_guard()) {
            self.fs.abandon().await;
        }
        flushed
    }

    /// Whether a guard will store the work that this process leaves, and end its session.
    fn has_guard(&self) -> bool {
        self.guard.and(crate::journal::get()).is_some() && !guard::is_missing()
    }

    async fn log_unmount(&self, lazy: bool) {
        if let Err(error) = self.unmount(lazy).await {
            tracing::error!(%error, "not unmounted");
        }
    }
}
