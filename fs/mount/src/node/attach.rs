//! Attaches a job to this node, at the request of Slurm's Prolog.

use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_control::node::{Attach, CLUSTER_AWAY, FaultClass, NOT_READY, NodeReply};
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::{NewNode, TreeEntry};
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::document::{AttachDecision, Document};
use crate::node::{ATTACHED, DETACHED, NODES, Service, absent_is_none, fault, is_node_name};

/// Largest `attach.json` that is read, in bytes.
const DOCUMENT_MAX_BYTES: u32 = 1 << 20;
/// How long to wait for a view to become ready.
const READY_WAIT: Duration = Duration::from_secs(5);
/// Part of the time budget reserved for the reply when waiting for the stager to see a new attempt. An attempt can
/// start before the stager's next poll of the queue, up to `[slurm] poll` later.
const BEHIND_MARGIN: Duration = Duration::from_secs(2);
/// The variable that tells a job that an earlier attempt has run.
const RESUMED: &str = "FOREBAY_RESUMED";
/// The variable that names a job's main scratch directory.
const WORK: &str = "FOREBAY_WORK";
/// Code for an attempt that the stager has not seen yet, which a later attempt can overcome.
const STAGER_BEHIND: &str = "E-JOB-STAGER";
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Most jobs have no view, so the hooks act on this fault only for a job that has directives.
fn view_unknown(job: u32, reason: &str) -> NodeReply {
    tracing::error!(job, reason, "cannot check whether the job has a view");
    let text = format!("the node cannot reach the storage hosts to look up the view of job {job}: {reason}");
    NodeReply::Failed(fault(FaultClass::Infra, CLUSTER_AWAY, text))
}

/// Reads `attach.json`, which the stager replaces whenever its content changes.
pub(super) async fn document(fs: &Filesystem, control: InodeId) -> Result<Option<Bytes>, ClientError> {
    fs.read_named(&Cred::ROOT, control, b"attach.json", DOCUMENT_MAX_BYTES).await
}

impl Service {
    pub(super) async fn attach(self: Arc<Self>, asked: Attach) -> NodeReply {
        if !is_node_name(&asked.node) {
            return NodeReply::Error { text: format!("'{}' is not a valid node name", asked.node) };
        }
        let job = asked.job;
        let until = Instant::now() + Duration::from_millis(asked.budget_ms);
        let control = match timeout_at(until, self.control(job)).await {
            Ok(Ok(Some(control))) => control,
            Ok(Ok(None)) => return NodeReply::NoView,
            Ok(Err(error)) => return view_unknown(job, &error.to_string()),
            Err(_) => return view_unknown(job, &format!("no reply within {} ms", asked.budget_ms)),
        };
        match timeout_at(until, self.attach_view(&asked, control)).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => {
                tracing::error!(job, %error, "job not attached");
                let text = format!("the view of job {job} cannot be read: {error}");
                NodeReply::Failed(fault(FaultClass::Infra, "E-JOB-VIEW", text))
            }
            Err(_) => {
                let text = format!("the view of job {job} could not be attached within {} ms", asked.budget_ms);
                NodeReply::Failed(fault(FaultClass::Infra, "E-JOB-VIEW", text))
            }
        }
    }

    async fn attach_view(&self, asked: &Attach, control: InodeId) -> Result<NodeReply, ClientError> {
        let document = match self.ready_document(asked, control).await? {
            Ok(document) => document,
            Err(reply) => return Ok(reply),
        };
        self.mark_attached(control, &document.marks, &asked.node).await?;
        let view = self.mountpoint.join("job").join(asked.job.to_string()).display().to_string();
        let mut env = document.env_at(&view);
        // An attempt that was requeued before any node attached it has left nothing to resume from.
        if env.contains_key(RESUMED) {
            let nodes = self.fs.lookup(&Cred::ROOT, control, NODES.as_bytes()).await?;
            let attempts = self.fs.list(&Cred::ROOT, nodes.ino).await?;
            let is_earlier = |name: &[u8]| !name.starts_with(b".") && name != document.marks.as_bytes();
            if !attempts.iter().any(|entry| is_earlier(&entry.name)) {
                env.remove(RESUMED);
            }
        }
        // Without it the job only uses fewer shards.
        if let Some(work) = document.env.get(WORK).and_then(|work| work.strip_prefix(&document.view))
            && let Ok(work) = self.fs.resolve(&Cred::ROOT, &format!("/job/{}{work}", asked.job)).await
        {
            self.fs.spread_subdirectories(work.ino);
        }
        let paths = self.paths.attach(&self.fs, (asked.job, asked.uid), &view, &document, &mut env).await;
        super::reports::watch(self.fs.clone(), asked.job, &paths, Some(document.marks.clone()));
        if let Entry::Vacant(new) = self.jobs().attached.entry(asked.job) {
            new.insert(paths);
            self.fs.begin_job();
            if let Some(copies) = &self.passthrough {
                copies.begin_job();
            }
        }
        tracing::info!(job = asked.job, restart = document.restart, "attached");
        Ok(NodeReply::Attached { view, env })
    }

    /// Durably creates this node's marks. The first node of a job creates its directories with the same commit.
    async fn mark_attached(&self, control: InodeId, marks: &str, node: &str) -> Result<(), ClientError> {
        let own = [ATTACHED.to_owned(), format!("session-{}", self.fs.session().0)];
        if absent_is_none(self.fs.lookup(&Cred::ROOT, control, NODES.as_bytes()).await)?.is_none() {
            let attempt = TreeEntry { below: Some(0), ..TreeEntry::directory(marks, 0o755) };
            let mut tree = vec![TreeEntry::directory(NODES, 0o755), attempt];
            tree.extend(own.iter().map(|mark| TreeEntry::leaf(1, &format!("{node}.{mark}"), 0o644, NewNode::File)));
            if self.fs.mover().create_tree(control, tree).await? {
                return Ok(());
            }
        }
        let nodes = self.fs.make_dir(&Cred::ROOT, control, NODES.as_bytes(), 0o755).await?;
        let attempt = self.fs.make_dir(&Cred::ROOT, nodes.ino, marks.as_bytes(), 0o755).await?.ino;
        tokio::try_join!(self.mark(attempt, node, &own[0]), self.mark(attempt, node, &own[1])).map(drop)
    }

    /// Waits for the document to be ready for this attempt. Returns the reply to send if it does not become ready.
    async fn ready_document(
        &self,
        asked: &Attach,
        control: InodeId,
    ) -> Result<Result<Document, NodeReply>, ClientError> {
        let (begun, budget) = (Instant::now(), Duration::from_millis(asked.budget_ms));
        loop {
            let mut until = begun + READY_WAIT.min(budget / 2);
            let mut code = NOT_READY;
            let reason = match document(&self.fs, control).await?.map(|bytes| Document::parse(&bytes)) {
                None => "its view is being created".to_owned(),
                Some(Err(error)) => format!("its attach.json cannot be read ({error})"),
                Some(Ok(document)) => match document.judge(asked) {
                    AttachDecision::Ready if self.has_ended_here(asked, control, &document).await? => {
                        code = STAGER_BEHIND;
                        until = until.max(begun + budget.saturating_sub(BEHIND_MARGIN));
                        format!("its data is prepared for attempt {}, which has ended here", document.restart)
                    }
                    AttachDecision::Ready => return Ok(Ok(document)),
                    AttachDecision::NotYet(reason) => reason,
                    AttachDecision::Behind(reason) => {
                        code = STAGER_BEHIND;
                        until = until.max(begun + budget.saturating_sub(BEHIND_MARGIN));
                        reason
                    }
                    AttachDecision::Refused(fault) => return Ok(Err(NodeReply::Failed(fault))),
                },
            };
            if Instant::now() + POLL_INTERVAL >= until {
                let text = format!("job {} cannot start: {reason}; see 'forebay job status {}'", asked.job, asked.job);
                return Ok(Err(NodeReply::Failed(fault(FaultClass::Infra, code, text))));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the attempt that the view is ready for has already detached from this node. A caller that does not know
    /// its attempt number must then belong to a later one.
    async fn has_ended_here(&self, asked: &Attach, control: InodeId, document: &Document) -> Result<bool, ClientError> {
        if !asked.at_least {
            return Ok(false);
        }
        let mut at = control;
        for name in [NODES.to_owned(), document.marks.clone(), format!("{}.{DETACHED}", asked.node)] {
            match absent_is_none(self.fs.lookup(&Cred::ROOT, at, name.as_bytes()).await)? {
                Some(found) => at = found.ino,
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}
