//! Reminds the owners of workspaces, lets workspaces expire, and removes them after the grace period.

use std::sync::Arc;
use std::time::Duration;

use forebay_control::text::short_duration;
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};

use super::{Workspace, Workspaces, now_s};
use crate::core::{Channel, JobRef, Notice};
use crate::fs::{FsError, StagingFs};

/// Longest time between two looks at all workspaces, in seconds.
const LONGEST_PAUSE_S: u64 = 3_600;
/// Time until a step is tried again that has failed, or that a job delays, in seconds.
const RETRY_S: u64 = 10;

impl Workspaces {
    pub(super) async fn watch_expiry(self: Arc<Self>) {
        loop {
            let next_s = self.sweep().await.unwrap_or_else(|error| {
                tracing::info!(%error, "cannot check the workspaces; retrying");
                now_s() + RETRY_S
            });
            let pause = Duration::from_secs(next_s.saturating_sub(now_s()).clamp(1, LONGEST_PAUSE_S));
            let _ = tokio::time::timeout(pause, self.changed.notified()).await;
        }
    }

    /// Takes the steps that are due, and returns the time of the next one.
    async fn sweep(self: &Arc<Self>) -> Result<u64, FsError> {
        self.clear_incoming().await?;
        let mut next_s = u64::MAX;
        for listed in self.fs.workspaces().await? {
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
            (true, _) => workspace.expires_s.saturating_add(self.limits.grace.0),
            (false, true) => workspace.expires_s,
            (false, false) => workspace.expires_s.saturating_sub(self.limits.remind.0),
        }
    }

    /// Takes a workspace's next step, and returns the time of the one after it.
    async fn advance(&self, listed: &Workspace) -> Result<u64, FsError> {
        let changing = self.changing.lock().await;
        let Some(mut found) = self.fs.find_workspace(&listed.owner, &listed.name).await? else { return Ok(u64::MAX) };
        let (now, name, grace_s) = (now_s(), found.name.clone(), self.limits.grace.0);
        if found.awaits_archive() {
            return Ok(now);
        }
        if now < self.due_s(&found) {
            return Ok(self.due_s(&found));
        }
        let (summary, advice) = if found.expired {
            self.fs.purge_workspace(&found).await?;
            return Ok(u64::MAX);
        } else if now < found.expires_s {
            found.is_reminded = true;
            self.fs.update_workspace(&found, false).await?;
            let summary = format!("expires in {}", short_duration(found.expires_s - now));
            (summary, format!("To keep it, run: forebay workspace extend {name}"))
        } else if now < found.expires_s.saturating_add(grace_s) && self.jobs.job_using(&found).await.is_some() {
            return Ok(now + RETRY_S);
        } else {
            // The grace period starts now, however late the stager is.
            (found.expires_s, found.is_reminded) = (now, true);
            self.fs.update_workspace(&found, false).await?;
            self.fs.set_expired(&mut found, true).await?;
            let advice = format!(
                "Its files are removed in {}. To keep them, run: forebay workspace restore {name}",
                short_duration(grace_s)
            );
            ("has expired".to_owned(), advice)
        };
        drop(changing);
        self.tell(&found, &summary, &advice).await;
        Ok(if found.awaits_archive() { now } else { self.due_s(&found) })
    }

    pub(super) async fn tell(&self, workspace: &Workspace, summary: &str, advice: &str) {
        let text = format!("workspace {} of {} {summary}", workspace.name, workspace.owner);
        let notice = Notice {
            channel: Channel::Mail,
            job: JobRef(String::new()),
            id: 0,
            array: None,
            name: workspace.name.clone(),
            user: super::user_name(workspace.uid).await,
            topic: String::new(),
            summary: format!("Forebay {text}"),
            body: format!("The {text}.\nPath: {}{}\n\n{advice}\n", self.mount.trim_end_matches('/'), workspace.path()),
        };
        if self.sends_mail
            && let Err(error) = self.slurm.notify(&notice).await
        {
            tracing::warn!(%error, "no mail was sent that {text}");
        }
        let (category, severity) = (EventCategory::Job, EventSeverity::Info);
        if let Err(error) = self.fs.record_event(EventBody { category, severity, actor: "stager".into(), text }).await {
            tracing::info!(%error, "an event about a workspace may be missing from the log");
        }
    }
}
