//! The stager's part of purging: it mails the owners, and serves users, who have no cluster key.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_client::{ClientError, Filesystem};
use forebay_control::text::short_duration;
use forebay_directive::print_size;
use forebay_purge::store::{self, Batch, Stage, Store};
use forebay_purge::{requests, usage};
use forebay_types::Cred;
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use forebay_wire::purge::{FileTotal, PurgeReply, PurgeRequest, Usage};
use tokio::sync::{Mutex, Semaphore};

use crate::core::{Channel, JobRef, Notice};
use crate::forebay_fs::ForebayFs;
use crate::fs::FsError;
use crate::slurm::Slurm;

/// Interval between checks for a new pass.
const INTERVAL: Duration = Duration::from_secs(5);
/// The longest time between two looks at all batches.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// A walk's result answers later requests for this many times its duration.
const REUSE_FACTOR: u32 = 10;
/// Requests that read lists at once.
const REQUESTS_AT_ONCE: usize = 4;

/// The last look at the batches.
struct Look {
    report: Option<store::Report>,
    at: Instant,
    has_failed: bool,
}

/// Mails the owners of due and purged files, and serves `forebay fs usage` and `forebay fs purge`.
pub struct Purging {
    fs: Arc<ForebayFs>,
    slurm: Arc<dyn Slurm>,
    sends_mail: bool,
    /// Recent walks by path, each with its end and its duration. The lock admits one walk at a time.
    walks: Mutex<HashMap<String, (Usage, Instant, Duration)>>,
    turns: Semaphore,
}

impl Purging {
    /// Starts the task that sends the mails.
    pub fn start(config: &forebay_site_config::SiteConfig, fs: Arc<ForebayFs>, slurm: Arc<dyn Slurm>) -> Arc<Self> {
        let (sends_mail, turns) = (config.notify.mail, Semaphore::new(REQUESTS_AT_ONCE));
        let purging = Arc::new(Self { fs, slurm, sends_mail, walks: Mutex::default(), turns });
        tokio::spawn(purging.clone().watch());
        purging
    }

    pub(crate) async fn serve(&self, caller: &Cred, request: PurgeRequest) -> Result<PurgeReply, FsError> {
        let _turn = if matches!(request, PurgeRequest::Usage(_)) { None } else { Some(self.turns.acquire().await) };
        let path = if let PurgeRequest::Usage(path) = &request { path.clone() } else { "the purged files".to_owned() };
        let serve = |fs: Filesystem| async move {
            Ok(match request {
                PurgeRequest::Usage(path) => PurgeReply::Usage(self.usage(&fs, caller, path).await?),
                PurgeRequest::Status => PurgeReply::Status(requests::status(&fs, caller).await?),
                PurgeRequest::Due(which) => PurgeReply::Files(requests::due(&fs, caller, &which).await?),
                PurgeRequest::Purged(which) => PurgeReply::Files(requests::purged(&fs, caller, &which).await?),
                PurgeRequest::Restore(which) => PurgeReply::Restored(requests::restore(&fs, caller, &which, "").await?),
            })
        };
        self.fs.with_session(&path, serve).await
    }

    async fn usage(&self, fs: &Filesystem, caller: &Cred, path: String) -> Result<Usage, ClientError> {
        // The reply names the directories in it.
        fs.readdir(caller, fs.resolve(caller, &path).await?.ino, 0, 1, false).await?;
        let mut walks = self.walks.lock().await;
        walks.retain(|_, (_, ended, took)| ended.elapsed() < *took * REUSE_FACTOR);
        if !walks.contains_key(&path) {
            let began = Instant::now();
            walks.insert(path.clone(), (usage::of(fs, &path).await?, Instant::now(), began.elapsed()));
        }
        let (all, ended, _) = &walks[&path];
        let rows = all.rows.iter().filter(|row| caller.uid == 0 || row.uid == caller.uid).cloned().collect();
        Ok(Usage { rows, age_s: ended.elapsed().as_secs() })
    }

    async fn watch(self: Arc<Self>) {
        let mut last = Look { report: None, at: Instant::now(), has_failed: false };
        loop {
            // Nothing announces a pass.
            tokio::time::sleep(INTERVAL).await;
            match self.fs.with_session(store::PATH, |fs| self.look_if_due(fs, &last)).await {
                Ok(look) => last = look.unwrap_or(last),
                Err(error) => tracing::debug!(%error, "cannot look for the purge's mails now"),
            }
        }
    }

    async fn look_if_due(&self, fs: Filesystem, last: &Look) -> Result<Option<Look>, ClientError> {
        let Some(policy) = store::policy(&fs).await?.filter(|policy| policy.sends_mail) else { return Ok(None) };
        let Some(store) = Store::find(&fs).await? else { return Ok(None) };
        let report = store.report().await?;
        if report == last.report && last.at.elapsed() < LONGEST_PAUSE.min(Duration::from_secs(policy.notice_s / 20)) {
            return Ok(None);
        }
        let failure = self.tell_all(&fs, &store).await?;
        if let Some(reason) = failure.as_ref().filter(|_| !last.has_failed) {
            self.warn(format!("the purge waits, because its mails cannot be sent: {reason}")).await;
        }
        Ok(Some(Look { report, at: Instant::now(), has_failed: failure.is_some() }))
    }

    async fn warn(&self, text: String) {
        tracing::warn!("{text}");
        let (category, severity, actor) = (EventCategory::Job, EventSeverity::Warning, "stager".into());
        // The log has it too.
        let _ = self.fs.record_event(EventBody { category, severity, actor, text }).await;
    }

    /// Sends one mail to each owner who has news. Returns why one could not be sent.
    async fn tell_all(&self, fs: &Filesystem, store: &Store) -> Result<Option<String>, ClientError> {
        let (mut untold, mut failure) = (BTreeMap::<u32, Vec<Batch>>::new(), None);
        for batch in store.batches(None).await?.into_iter().filter(Batch::is_untold) {
            untold.entry(batch.uid).or_default().push(batch);
        }
        for (uid, batches) in untold {
            if !self.sends_mail {
                return Ok(Some("turn on [notify] mail, or set the policy with --no-mail".into()));
            }
            match self.slurm.notify(&notice(fs.name(), crate::workspaces::user_name(uid).await, &batches)).await {
                Ok(()) => {
                    for batch in &batches {
                        store.set_told(batch, true).await?;
                    }
                }
                Err(error) => failure = Some(error.to_string()),
            }
        }
        Ok(failure)
    }
}

/// A mail names no file, because its reader may no longer be allowed to know the path.
fn notice(fs: &str, user: String, batches: &[Batch]) -> Notice {
    let (mut summaries, mut body) = (Vec::new(), String::new());
    for stage in [Stage::Purged, Stage::Due] {
        let records = || batches.iter().map(|batch| &batch.record).filter(|record| record.stage == stage);
        let Some(wait) = records().map(|record| record.wait_s).min().map(short_duration) else { continue };
        let mut total = FileTotal::default();
        records().for_each(|record| total.add(record.files, record.bytes));
        let (what, advice) = match stage {
            Stage::Due => (
                format!("will be purged in {wait}"),
                format!("To see them, run: forebay fs purge due {fs}\nCopy what you want to keep to another place."),
            ),
            Stage::Purged => (
                "were purged".to_owned(),
                format!(
                    "They are removed for good in {wait}. To see them, run: forebay fs purge list {fs}\n\
                     To get them back, run: forebay fs purge restore {fs} PATH"
                ),
            ),
        };
        let (files, size) = (total.files, print_size(total.bytes.next_multiple_of(1 << 10)));
        summaries.push(format!("{files} unused files {what}"));
        body += &format!(
            "{files} of your files on the filesystem {fs} ({size}) {what}, because they are not in use.\n{advice}\n\n"
        );
    }
    let (channel, job, summary) = (Channel::Mail, JobRef(String::new()), format!("Forebay: {}", summaries.join(", ")));
    let (name, topic) = (fs.to_owned(), String::new());
    Notice { channel, job, id: 0, array: None, name, user, topic, is_needed: true, summary, body }
}
