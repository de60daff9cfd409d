//! Reminds the owners of workspaces, lets workspaces expire, and removes them after the grace period.

use std::sync::Arc;
use std::time::Duration;

use forebay_control::text::short_duration;
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};

use super::{Workspace, Workspaces, now_s};
use crate::core::{Channel, JobRef, Notice};
use crate::fs::{FsError, StagingFs};
use crate::slurm::SlurmError;

/// Longest time between two looks at all workspaces, in seconds.
const LONGEST_PAUSE_S: u64 = 3_600;
/// Time until a step is tried again that has failed, or that a job delays, in seconds.
const RETRY_S: u64 = 10;

impl Workspaces {
    pub(super) async fn watch_expiry(self: Arc<Self>) {
        let mut next_mail_s = 0;
        loop {
            let next_s = self.sweep(&mut next_mail_s).await.unwrap_or_else(|error| {
                tracing::info!(%error, "cannot check the workspaces; retrying");
                now_s() + RETRY_S
            });
            let pause = Duration::from_secs(next_s.saturating_sub(now_s()).clamp(1, LONGEST_PAUSE_S));
            let _ = tokio::time::timeout(pause, self.changed.notified()).await;
        }
    }

    /// Takes the steps that are due, and returns the time of the next one. Mails that have failed pause until
    /// `next_mail_s`.
    async fn sweep(self: &Arc<Self>, next_mail_s: &mut u64) -> Result<u64, FsError> {
        self.clear_incoming().await?;
        let (mut next_s, may_mail) = (u64::MAX, *next_mail_s <= now_s());
        for listed in self.fs.workspaces().await? {
            if listed.is_untold {
                if may_mail && self.announce(&listed).await {
                    next_s = 0;
                    continue;
                } else if may_mail {
                    *next_mail_s = now_s() + (self.limits.grace.0 / 20).clamp(RETRY_S, 600);
                }
                next_s = next_s.min(*next_mail_s);
            }
            if listed.awaits_archive() {
                next_s = next_s.min(self.start_archive(listed));
                continue;
            }
            let mut due_s = self.due_s(&listed);
            if due_s <= now_s() {
                due_s = self.advance(&listed).await.unwrap_or_else(|error| {
                    tracing::warn!(path = listed.path(), %error, "a workspace cannot be ended; retrying");
                    now_s() + RETRY_S
                });
            }
            next_s = next_s.min(due_s);
        }
        self.fs.remove_purged().await?;
        Ok(next_s)
    }

    fn due_s(&self, workspace: &Workspace) -> u64 {
        match (workspace.expired, workspace.is_reminded) {
            (true, _) if workspace.is_untold => u64::MAX,
            (true, _) => workspace.expires_s.saturating_add(self.limits.grace.0),
            (false, true) => workspace.expires_s,
            (false, false) => workspace.expires_s.saturating_sub(self.limits.remind.0),
        }
    }

    /// Takes a workspace's next step, and returns the time of the one after it.
    async fn advance(&self, listed: &Workspace) -> Result<u64, FsError> {
        let changing = self.changing.lock().await;
        let Some(mut found) = self.fs.find_workspace(&listed.owner, &listed.name).await? else { return Ok(u64::MAX) };
        let (now, grace_s) = (now_s(), self.limits.grace.0);
        if found.awaits_archive() {
            return Ok(now);
        }
        if now < self.due_s(&found) {
            return Ok(self.due_s(&found));
        }
        if found.expired {
            self.fs.purge_workspace(&found).await?;
            return Ok(u64::MAX);
        } else if now < found.expires_s {
            (found.is_reminded, found.is_untold) = (true, true);
            self.fs.update_workspace(&found, false).await?;
        } else if now < found.expires_s.saturating_add(grace_s) && self.jobs.job_using(&found).await.is_some() {
            return Ok(now + RETRY_S);
        } else {
            (found.expires_s, found.is_reminded, found.is_untold) = (now, true, true);
            self.fs.update_workspace(&found, false).await?;
            self.fs.set_expired(&mut found, true).await?;
        }
        drop(changing);
        self.record(&found, &self.news(&found).0).await;
        Ok(now)
    }

    /// The summary and the advice of a workspace's reminder or expiry.
    fn news(&self, Workspace { name, expires_s, expired, .. }: &Workspace) -> (String, String) {
        if *expired {
            let grace = short_duration(self.limits.grace.0);
            let advice =
                format!("Its files are removed in {grace}. To keep them, run: forebay workspace restore {name}");
            ("has expired".to_owned(), advice)
        } else {
            let summary = format!("expires in {}", short_duration(expires_s.saturating_sub(now_s())));
            (summary, format!("To keep it, run: forebay workspace extend {name}"))
        }
    }

    /// Mails the [news](Self::news). Returns whether that has been done and recorded.
    async fn announce(&self, listed: &Workspace) -> bool {
        let (summary, advice) = self.news(listed);
        if let Err(error) = self.mail(listed, &summary, &advice, true).await {
            // An alert reports it.
            tracing::info!(path = listed.path(), %error, "a workspace waits for its mail");
            return false;
        }
        let told = |now: &mut Workspace| {
            if now.is_untold && (now.expired, now.expires_s) == (listed.expired, listed.expires_s) {
                now.is_untold = false;
                if now.expired {
                    now.expires_s = now_s();
                }
            }
        };
        self.edit(listed, told).await.is_ok()
    }

    /// Tells the owner something that nothing waits for.
    pub(super) async fn tell(&self, workspace: &Workspace, summary: &str, advice: &str) {
        if let Err(error) = self.mail(workspace, summary, advice, false).await {
            tracing::warn!(%error, "no mail was sent that {}", headline(workspace, summary));
        }
        self.record(workspace, summary).await;
    }

    async fn mail(
        &self,
        workspace: &Workspace,
        summary: &str,
        advice: &str,
        is_needed: bool,
    ) -> Result<(), SlurmError> {
        if !self.sends_mail {
            return Ok(());
        }
        let text = headline(workspace, summary);
        let notice = Notice {
            channel: Channel::Mail,
            job: JobRef(String::new()),
            id: 0,
            array: None,
            name: workspace.name.clone(),
            user: super::user_name(workspace.uid).await,
            topic: String::new(),
            is_needed,
            summary: format!("Forebay {text}"),
            body: format!("The {text}.\nPath: {}{}\n\n{advice}\n", self.mount.trim_end_matches('/'), workspace.path()),
        };
        self.slurm.notify(&notice).await
    }

    async fn record(&self, workspace: &Workspace, summary: &str) {
        let (category, severity, text) = (EventCategory::Job, EventSeverity::Info, headline(workspace, summary));
        if let Err(error) = self.fs.record_event(EventBody { category, severity, actor: "stager".into(), text }).await {
            tracing::info!(%error, "an event about a workspace may be missing from the log");
        }
    }
}

fn headline(workspace: &Workspace, summary: &str) -> String {
    format!("workspace {} of {} {summary}", workspace.name, workspace.owner)
}
