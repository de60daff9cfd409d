//! The Unix socket that serves users' requests: one JSON line in, one JSON line out.
//!
//! The caller's identity comes from the socket's peer credentials, or from munge on the [network](NetworkServer), and
//! never from the message. Line length, the number of connections and every wait are bounded.

mod keys;
mod network;
mod slots;
mod users;
mod waits;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use forebay_control::client::refusal_of;
use forebay_control::remote::Munge;
use forebay_control::stager::{Amendment, Refusal, StagerCall, StagerReply, StagerRequest, VERSION};
use forebay_control::text::io_report;
use forebay_control::workspace::WorkspaceRequest;
use forebay_wire::activity::{ActivityQuery, JobIo};
use forebay_wire::purge::PurgeRequest;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

pub use self::network::NetworkServer;
use self::slots::Slots;
use crate::check::Checker;
use crate::daemon::{Caller, Handle, LoopReply, LoopRequest};
use crate::fs::{FsError, StagingDirection, problem_of};
use crate::health::Probes;
use crate::inspect::Inspect;
use crate::job_io;
use crate::node_faults::NodeFaults;
use crate::own_files::OwnFiles;
use crate::path_rules::Failures;
use crate::perform::{Performer, tier_user};
use crate::purge::Purging;
use crate::s3_keys::UserKeys;
use crate::workspaces::Workspaces;

/// Maximum number of concurrent callers. One user gets at most half, and root has as many again for itself.
const CALLERS: usize = 256;
/// Maximum request size in bytes. It fits the largest allowed script with every character escaped.
const LINE_MAX_BYTES: u64 = 8 << 20;
/// Timeout for a caller to send its request or read the reply.
const CALLER_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a script check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);

/// Why the socket cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another daemon is listening on it.
    #[error("{path} is served by another forebay-stagerd: stop it first, or give this one another --socket")]
    InUse {
        /// The socket.
        path: PathBuf,
    },
    /// Any other I/O error.
    #[error("{path} cannot be made: {source}")]
    Failed {
        /// The socket.
        path: PathBuf,
        source: std::io::Error,
    },
}

/// Accepts connections on the stager's socket and forwards their requests to the loop.
pub struct Server {
    listener: UnixListener,
    service: Service,
}

/// Answers the requests of authenticated callers.
#[derive(Clone)]
struct Service {
    handle: Handle,
    performer: Arc<Performer>,
    inspector: Option<Arc<dyn Inspect>>,
    node_faults: Option<Arc<NodeFaults>>,
    workspaces: Option<Arc<Workspaces>>,
    purging: Option<Arc<Purging>>,
    s3_keys: Option<Arc<UserKeys>>,
    own_files: Option<Arc<OwnFiles>>,
    path_rules: Failures,
    probes: Probes,
}

fn refused(exit_code: u8, code: &str, text: impl Into<String>) -> StagerReply {
    StagerReply::Refused(Refusal { exit_code, code: code.into(), text: text.into() })
}

impl Server {
    /// Fails if another daemon listens on `path`.
    pub fn check_free(path: &Path) -> Result<(), BindError> {
        match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => Err(BindError::InUse { path: path.into() }),
            Err(_) => Ok(()),
        }
    }

    /// Listens on `path`, open to every user. Replaces a stale socket left by a dead daemon.
    pub fn bind(path: &Path, handle: Handle, performer: Arc<Performer>) -> Result<Self, BindError> {
        let failed = |source| BindError::Failed { path: path.into(), source };
        Self::check_free(path)?;
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent).map_err(failed)?;
        }
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let listener = UnixListener::bind(path).map_err(failed)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666)).map_err(failed)?;
        let (inspector, node_faults, workspaces, purging, s3_keys, path_rules, probes) = Default::default();
        Ok(Self {
            listener,
            service: Service {
                handle,
                performer,
                inspector,
                node_faults,
                workspaces,
                purging,
                s3_keys,
                own_files: None,
                path_rules,
                probes,
            },
        })
    }

    /// Lets the server answer questions about the filesystem: tiers, quotas, free space and surveys.
    #[must_use]
    pub fn with_inspector(mut self, inspector: Arc<dyn Inspect>) -> Self {
        self.service.inspector = Some(inspector);
        self
    }

    /// Lets the server act on the faults that compute nodes report.
    #[must_use]
    pub fn with_node_faults(mut self, node_faults: NodeFaults) -> Self {
        self.service.node_faults = Some(Arc::new(node_faults));
        self
    }

    /// Lets the server answer `forebay workspace`.
    #[must_use]
    pub fn with_workspaces(mut self, workspaces: Arc<Workspaces>) -> Self {
        self.service.workspaces = Some(workspaces);
        self
    }

    /// Lets the server answer `forebay fs usage` and `forebay fs purge`.
    #[must_use]
    pub fn with_purging(mut self, purging: Arc<Purging>) -> Self {
        self.service.purging = Some(purging);
        self
    }

    /// Lets the server answer users' `forebay fs recall`, `fs evict`, `status` and `top`.
    #[must_use]
    pub fn with_own_files(mut self, own_files: Arc<OwnFiles>) -> Self {
        self.service.own_files = Some(own_files);
        self
    }

    /// Lets the server answer `forebay s3 key`.
    #[must_use]
    pub fn with_s3_keys(mut self, keys: Arc<UserKeys>) -> Self {
        self.service.s3_keys = Some(keys);
        self
    }

    /// Lets the server show the failures of path rules in the status of their jobs.
    #[must_use]
    pub fn with_path_rules(mut self, failures: Failures) -> Self {
        self.service.path_rules = failures;
        self
    }

    /// Lets the server report the free space for the journal in `dir`.
    #[must_use]
    pub fn with_journal(mut self, dir: &Path) -> Self {
        self.service.probes.journal = Some(dir.into());
        self
    }

    /// Reports when mails fail.
    #[must_use]
    pub fn with_mailer(mut self, mailer: Arc<crate::slurm::SlurmCommands>) -> Self {
        self.service.probes.mailer = Some(mailer);
        self
    }

    /// Reports when the access rules in `file` are no longer those of `config`.
    #[must_use]
    pub fn with_site(mut self, file: &Path, config: &forebay_site_config::SiteConfig) -> Self {
        self.service.probes.site = Some((file.into(), config.tier_access()));
        self
    }

    /// Returns a second server, which answers the same requests on a TCP port. This one reports a failure from then on.
    pub async fn on_network(&mut self, port: u16, munge: Munge) -> std::io::Result<NetworkServer> {
        let bound = NetworkServer::bind(port, munge, self.service.clone()).await;
        self.service.probes.network_error = bound.as_ref().err().map(|error| format!("port {port}: {error}"));
        bound
    }

    /// Serves until dropped.
    pub async fn run(self) {
        let mut trials = tokio::task::JoinSet::new();
        if let Some(fs) = self.service.inspector.clone() {
            trials.spawn(self.service.probes.clone().try_filesystem(fs));
        }
        let (users, root) = (Slots::new(CALLERS), Slots::new(CALLERS));
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // Out of file descriptors: wait for some connections to close.
                    tracing::warn!(%error, "accept");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let Ok(peer) = stream.peer_cred() else { continue };
            let (service, caller) = (self.service.clone(), (peer.uid(), peer.gid()));
            let slot = if peer.uid() == 0 { &root } else { &users }.take(peer.uid());
            tokio::spawn(async move {
                let _ = if slot.is_some() { answer(&service, caller, stream).await } else { turn_away(stream).await };
            });
        }
    }
}

async fn turn_away(mut stream: UnixStream) -> std::io::Result<()> {
    timeout(CALLER_TIMEOUT, stream.write_all(&busy()?)).await?
}

fn busy() -> std::io::Result<Vec<u8>> {
    line_of(&refused(8, "E-BUSY", "the stager has too many connections, or you have too many of them; try again"))
}

fn line_of(reply: &StagerReply) -> std::io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(reply)?;
    line.push(b'\n');
    Ok(line)
}

/// Reads a line. One that is too long comes back cut, at one byte more than `most`.
async fn read_line(stream: &mut (impl AsyncBufRead + Unpin), most: u64) -> std::io::Result<Vec<u8>> {
    let mut line = Vec::new();
    timeout(CALLER_TIMEOUT, stream.take(most + 1).read_until(b'\n', &mut line)).await??;
    Ok(line)
}

async fn answer(service: &Service, caller: (u32, u32), stream: UnixStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let call = read_line(&mut stream, LINE_MAX_BYTES).await?;
    let Some(reply) = service.reply(caller, None, call, &mut stream).await? else { return Ok(()) };
    timeout(CALLER_TIMEOUT, stream.write_all(&reply)).await?
}

/// Completes when the caller closes its end, so that the server can stop working on its request.
async fn hangup(stream: &mut (impl AsyncBufRead + Unpin)) {
    // An error ends the connection as well.
    let _ = tokio::io::copy_buf(stream, &mut tokio::io::sink()).await;
}

fn read_call(line: &[u8]) -> Result<StagerRequest, Box<StagerReply>> {
    // Check the version first, because another version may send requests that this one cannot parse.
    let call: serde_json::Value = serde_json::from_slice(line)
        .map_err(|error| Box::new(refused(2, "E-CALL-MALFORMED", format!("the request is not JSON: {error}"))))?;
    let version = call.get("version").and_then(serde_json::Value::as_u64);
    if version != Some(u64::from(VERSION)) {
        let theirs = version.map_or("none".into(), |version| version.to_string());
        let text = format!(
            "the caller speaks version {theirs} of the stager's protocol, this stager {VERSION}: use the same release of Forebay"
        );
        return Err(Box::new(refused(9, "E-CALL-VERSION", text)));
    }
    serde_json::from_value::<StagerCall>(call)
        .map(|call| call.request)
        .map_err(|error| Box::new(refused(2, "E-CALL-MALFORMED", format!("the request is not understood: {error}"))))
}

impl Service {
    /// Returns the reply line to a request line, or `None` if the caller has hung up meanwhile. `munge` is given for a
    /// request from the network.
    async fn reply(
        &self,
        caller: (u32, u32),
        munge: Option<&Munge>,
        call: Vec<u8>,
        stream: &mut (impl AsyncBufRead + Unpin),
    ) -> std::io::Result<Option<Vec<u8>>> {
        if call.len() as u64 > LINE_MAX_BYTES {
            return line_of(&refused(2, "E-CALL-SIZE", format!("a request is at most {LINE_MAX_BYTES} bytes")))
                .map(Some);
        }
        let mut request = read_call(&call);
        drop(call);
        if let (Ok(asked), Some(munge)) = (&mut request, munge)
            && let Err(refusal) = self.admit_remote(caller.0, munge, asked).await
        {
            request = Err(refusal);
        }
        let reply = match async { users::acting(caller, request?).await }.await {
            Err(reply) => *reply,
            Ok((caller, request)) => tokio::select! {
                reply = self.serve(caller, request) => reply,
                () = hangup(stream) => return Ok(None),
            },
        };
        line_of(&reply).map(Some)
    }

    async fn serve(&self, (uid, gid): (u32, u32), request: StagerRequest) -> StagerReply {
        let (caller, handle) = (Caller { uid }, &self.handle);
        let question = match request {
            StagerRequest::Ping => {
                return StagerReply::Pong {
                    version: env!("CARGO_PKG_VERSION").into(),
                    slurm_error: handle.slurm_error(),
                    health: self.probes.report(self.performer.release_outage.error(std::time::Instant::now())),
                };
            }
            StagerRequest::Check { script } => return self.check(&script, uid, gid).await,
            StagerRequest::Wait { job, until, timeout_ms, whole_array } => {
                let question =
                    || if whole_array { LoopRequest::SlowestTask(job, until) } else { LoopRequest::Status(Some(job)) };
                return self.path_rules.add_to(
                    waits::job(handle, caller, question, until, timeout_ms).await,
                    uid,
                    Some(job),
                );
            }
            StagerRequest::Status { job } => {
                let reply = to_reply(handle.ask(caller, LoopRequest::Status(job)).await, false);
                return self.path_rules.add_to(reply, uid, job);
            }
            StagerRequest::Out(request) => return waits::copy(handle, caller, request).await,
            StagerRequest::Workspace(request) => return self.workspaces(uid, gid, request).await,
            StagerRequest::Purge(request) => return self.purge(uid, gid, request).await,
            StagerRequest::S3Keys(request) => {
                let Some(keys) = &self.s3_keys else { return to_reply(None, false) };
                return keys.serve(uid, request).await.unwrap_or_else(|error| unreachable_fs(&error));
            }
            StagerRequest::As { .. } => return users::not_root(),
            request @ (StagerRequest::Transfer(_) | StagerRequest::Overview | StagerRequest::Activity { .. }) => {
                return self.own_files((uid, gid), request).await;
            }
            StagerRequest::In(request) => LoopRequest::In(request),
            StagerRequest::Variables { job } => LoopRequest::Variables(job),
            StagerRequest::ListKeys => return self.own_keys(uid, None).await,
            StagerRequest::SetKeys { url, keys } => return self.own_keys(uid, Some((url, keys))).await,
            StagerRequest::Gate { job, until } => LoopRequest::Gate(job, until),
            StagerRequest::Tasks { array, task } => return tasks(handle, caller, array, task).await,
            StagerRequest::Tiers => return self.tiers().await.unwrap_or_else(|error| unreachable_fs(&error)),
            StagerRequest::Quota => return self.quota(uid, gid).await.unwrap_or_else(|error| unreachable_fs(&error)),
            StagerRequest::NodeFault(report) => {
                return match self.node_faults.as_ref().filter(|_| uid == 0) {
                    Some(node_faults) => StagerReply::Verdict(node_faults.judge(report).await),
                    None => refused(2, "E-CALL-MALFORMED", "only root can report a fault of a node"),
                };
            }
            StagerRequest::Dataset(request) => return handle.datasets(uid, gid, request).await,
            StagerRequest::Report { job, io_only } => return self.report(caller, job, io_only).await,
            StagerRequest::Retry { job } => LoopRequest::Retry(job),
            StagerRequest::Cancel { job } => LoopRequest::Cancel(job),
            StagerRequest::Generations { url } => {
                let listed = async {
                    self.performer.generations(&crate::workspaces::plain_url(&url)?, &tier_user(uid, gid).await?).await
                };
                return listed
                    .await
                    .map_or_else(|problem| StagerReply::Refused(refusal_of(&problem)), StagerReply::Generations);
            }
            StagerRequest::Amend { job, amendment } => {
                if let Amendment::Redirect { destination, .. } = &amendment
                    && !destination.split('/').take(4).any(|part| part.contains('%'))
                    && forebay_directive::Uri::parse(destination).is_ok()
                    && let Err(problem) = self.performer.locate(destination, StagingDirection::Out).await
                {
                    return StagerReply::Refused(refusal_of(&problem));
                }
                LoopRequest::Amend(job, amendment)
            }
        };
        to_reply(handle.ask(caller, question).await, true)
    }

    async fn workspaces(&self, uid: u32, gid: u32, request: WorkspaceRequest) -> StagerReply {
        let Some(workspaces) = self.workspaces.clone() else { return to_reply(None, false) };
        // A task of its own, so that a caller who hangs up leaves no change half done.
        let served = tokio::spawn(async move {
            match tier_user(uid, gid).await {
                Ok(user) => {
                    workspaces.serve(&user, request).await.map_or_else(StagerReply::Refused, StagerReply::Workspaces)
                }
                Err(problem) => refused(8, &problem.code, problem.text),
            }
        });
        served.await.unwrap_or_else(|_| to_reply(None, false))
    }

    async fn purge(&self, uid: u32, gid: u32, request: PurgeRequest) -> StagerReply {
        let Some(purging) = &self.purging else { return to_reply(None, false) };
        let caller = match tier_user(uid, gid).await {
            Ok(user) => forebay_types::Cred { uid, gid, groups: user.groups },
            Err(problem) => return refused(8, &problem.code, problem.text),
        };
        match purging.serve(&caller, request).await {
            Ok(reply) => StagerReply::Purge(Box::new(reply)),
            Err(error @ crate::fs::FsError::Namespace { .. }) => refused(2, "E-PURGE-DENIED", error.to_string()),
            Err(error) => unreachable_fs(&error),
        }
    }

    async fn check(&self, script: &str, uid: u32, gid: u32) -> StagerReply {
        let (rate, high_percent) = match self.handle.ask(Caller { uid }, LoopRequest::CheckFigures).await {
            Some(LoopReply::CheckFigures { rate, high_percent }) => (rate, high_percent),
            other => return to_reply(other, false),
        };
        let checker =
            Checker { performer: &self.performer, inspector: self.inspector.as_deref(), script, rate, high_percent };
        match timeout(CHECK_TIMEOUT, checker.check(uid, gid)).await {
            Ok(report) => StagerReply::Checked(report),
            Err(_) => refused(7, "E-CHECK-TIMEOUT", "the sources did not answer in time; try again"),
        }
    }

    /// Returns a job's staging report with its I/O, or, if `io_only` allows it, the I/O of a job without a record.
    async fn report(&self, caller: Caller, job: u32, io_only: bool) -> StagerReply {
        match to_reply(self.handle.ask(caller, LoopRequest::Report(job)).await, true) {
            StagerReply::Report(mut report) => {
                let has_run = matches!(report.status.slurm_state.as_str(), "COMPLETED" | "COMPLETING");
                // The job's reads of warmed inputs reach no daemon, but the warming does.
                let is_warmed = report.paths.bytes.dataset_mount_bytes >= report.recalled_bytes / 2;
                let staged_bytes = if has_run && !is_warmed { report.recalled_bytes } else { 0 };
                report.io = self.job_io(job, Some(report.status.uid), staged_bytes).await;
                report.text.extend(report.io.as_deref().map(io_report));
                StagerReply::Report(report)
            }
            StagerReply::Refused(refusal) if io_only && refusal.code == "E-JOB-UNKNOWN" => {
                let own = (caller.uid != 0).then_some(caller.uid);
                self.job_io(job, own, 0).await.map_or(StagerReply::Refused(refusal), StagerReply::Io)
            }
            other => other,
        }
    }

    async fn job_io(&self, job: u32, uid: Option<u32>, staged_bytes: u64) -> Option<Box<JobIo>> {
        let query = ActivityQuery { job: Some(job), uid, within_ms: None };
        let (rows, incomplete) = self.inspector.as_ref()?.activity(query).await.ok()?;
        let mut io = job_io::summarize(job, &rows, incomplete, staged_bytes)?;
        let written = rows.iter().filter(|row| row.uid == io.uid && row.total.write.bytes > 0);
        let written: Vec<u64> = written.map(|row| row.id).collect();
        if !written.is_empty() {
            io.deduplicated_bytes = self.inspector.as_ref()?.deduplicated_bytes(written).await;
        }
        let own: Vec<u64> = rows.iter().filter(|row| row.uid == io.uid).map(|row| row.id).collect();
        job_io::add_waits(&mut io, self.inspector.as_ref()?.waits(&own).await);
        Some(Box::new(io))
    }

    fn inspector(&self) -> Result<&dyn Inspect, FsError> {
        self.inspector.as_deref().ok_or_else(|| FsError::Unreachable { reason: "the stager has no connection".into() })
    }

    async fn tiers(&self) -> Result<StagerReply, FsError> {
        self.inspector()?.tiers().await.map(StagerReply::Tiers)
    }

    async fn quota(&self, uid: u32, gid: u32) -> Result<StagerReply, FsError> {
        match tier_user(uid, gid).await {
            Ok(user) => self.inspector()?.quotas(&user).await.map(StagerReply::Quota),
            Err(problem) => Ok(refused(8, &problem.code, problem.text)),
        }
    }
}

fn unreachable_fs(error: &FsError) -> StagerReply {
    let problem = problem_of(error, StagingDirection::In);
    refused(8, &problem.code, problem.text)
}

/// Returns the caller's tasks of an array, in the order of their indices.
async fn tasks(handle: &Handle, caller: Caller, array: u32, task: Option<u32>) -> StagerReply {
    let mut reply = to_reply(handle.ask(caller, LoopRequest::Tasks(array, task)).await, false);
    if let StagerReply::Jobs(jobs) = &mut reply {
        jobs.sort_by_key(|job| job.array_task);
    }
    reply
}

fn to_reply(reply: Option<LoopReply>, one: bool) -> StagerReply {
    match reply {
        None => refused(8, "E-STOPPING", "the stager is stopping; try again"),
        Some(LoopReply::Refused(refusal)) => StagerReply::Refused(refusal),
        Some(LoopReply::Staged(path)) => StagerReply::Staged(path),
        Some(LoopReply::Variables(all)) => StagerReply::Variables(all),
        Some(LoopReply::Gate(is_open)) => StagerReply::Gate { is_open },
        Some(LoopReply::CheckFigures { .. } | LoopReply::Copy(..)) => {
            refused(2, "E-CALL-MALFORMED", "the request has no such reply")
        }
        Some(LoopReply::Report(report)) => StagerReply::Report(*report),
        Some(LoopReply::Jobs(mut jobs)) if one && jobs.len() == 1 => StagerReply::Job(jobs.remove(0)),
        Some(LoopReply::Jobs(jobs)) => StagerReply::Jobs(jobs),
    }
}

#[cfg(test)]
#[path = "server_tests.rs"]
mod tests;
