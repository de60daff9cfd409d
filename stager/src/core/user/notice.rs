//! Tells a user that a job needs them, in the places that still work after the job has ended.
//!
//! A notice has a topic, and the record keeps the last topic that each channel delivered. A notice is therefore sent
//! once, unless the stager stops between sending it and recording that.

use forebay_control::stager::{JobPhase, Problem};
use forebay_control::text::short_duration;
use forebay_program::console::printable;
use serde::{Deserialize, Serialize};

use crate::core::effect::{JobRef, Slot};
use crate::core::ids::Millis;
use crate::core::live::VolatileState;
use crate::core::policy::Policy;
use crate::core::reconciler::Reconciler;
use crate::core::record::{OutputState, Record};
use crate::core::user::status;

/// Problems that users cause on purpose, and so need no mail about.
const DELIBERATE: [&str; 3] = ["E-STAGE-CANCELLED", "E-OUT-CANCELLED", "E-OUT-DISCARDED"];

/// A way of reaching a user.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum Channel {
    /// The job's `SystemComment` in Slurm's accounting.
    Accounting,
    /// The site's mail program.
    Mail,
    /// The terminal of a waiting `srun` or `salloc`.
    Terminal,
}

/// A message for a job's user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    /// How to send it.
    pub channel: Channel,
    /// The job, as Slurm's commands name it.
    pub job: JobRef,
    /// The job's plain id; 0 for a notice about no job.
    pub id: u32,
    /// The job's array, whose tasks share one mail per topic.
    pub array: Option<u32>,
    /// The job's name, without control characters.
    pub name: String,
    /// The user's name.
    pub user: String,
    /// Identifies the news.
    pub topic: String,
    /// Whether it announces that files are removed, and so must not count as sent unless it can have arrived.
    pub is_needed: bool,
    /// The news in one line.
    pub summary: String,
    /// The full text.
    pub body: String,
}

/// What a job's user has been told, and has decided.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(default)]
pub struct UserRecord {
    /// The last topic delivered, by channel.
    pub told: [String; 3],
    /// The time before which the scratch must not be removed.
    pub keep_until_ms: Option<Millis>,
    /// The attempt whose results the user has discarded.
    pub discarded: Option<u32>,
}

/// Returns the kind of trouble that the job is in, and its code.
fn trouble(record: &Record) -> Option<(&'static str, &str)> {
    let code_of = |state: OutputState| {
        let outputs = record.outputs.iter().filter(|output| output.state == state);
        outputs.filter_map(|output| output.problem.as_ref()).map(|problem| problem.code.as_str()).next()
    };
    let unsaved = record.unsaved().map(|warning| ("checkpoint not saved", warning.code.as_str()));
    let found = match record.phase() {
        JobPhase::Running => match record.copy_problem() {
            Some(problem) => Some(("copy failed", problem.code.as_str())),
            None => unsaved,
        },
        JobPhase::WaitUser => record.blocked.as_ref().map(|problem| ("inputs not staged", problem.code.as_str())),
        JobPhase::Parked => code_of(OutputState::Parked).map(|code| ("output parked", code)),
        JobPhase::Done if record.outputs.iter().any(|output| record.skipped_for_unknown_ending(output)) => {
            Some(("output not copied", "E-OUT-UNKNOWN"))
        }
        JobPhase::Closed if let Some(problem) = &record.stage_in.cancelled_for => {
            Some(("inputs not staged", problem.code.as_str()))
        }
        JobPhase::Done | JobPhase::Closed => match code_of(OutputState::Dropped) {
            Some(code) => Some(("output failed", code)),
            None => unsaved.filter(|_| record.lacks_last_generation()),
        },
        _ => None,
    };
    found.or_else(|| record.dangling_link().map(|_| ("link dangles", status::LINK)))
}

/// Returns the topic that a channel has yet to deliver.
fn topic(record: &Record, policy: &Policy, channel: Channel) -> Option<String> {
    let told = &record.user.told[channel as usize];
    let trouble = trouble(record);
    let is_news = trouble.is_some_and(|(_, code)| !DELIBERATE.contains(&code));
    let is_over = matches!(record.phase(), JobPhase::Parked | JobPhase::Done | JobPhase::Closed);
    let wanted = match channel {
        // A comment about trouble is replaced once the trouble is over.
        Channel::Accounting => policy.accounting && is_over && (trouble.is_some() || !told.is_empty()),
        Channel::Mail => policy.mail && is_news && record.active() && (record.seen.batch || is_over),
        Channel::Terminal => is_news && !record.seen.batch && !is_over,
    };
    if !wanted {
        return None;
    }
    let (kind, code) = trouble.unwrap_or(("delivered", ""));
    Some(format!("{}.{} {kind} {code}", record.attempt, record.round)).filter(|topic| topic != told)
}

fn explained(problem: &Problem) -> String {
    format!("  {} {}\n  Remedy: {}\n", problem.code, printable(&problem.text), printable(&problem.remedy))
}

/// Returns the notice that a channel has yet to deliver.
pub(in crate::core) fn due(
    record: &Record,
    channel: Channel,
    live: &VolatileState,
    policy: &Policy,
    now: Millis,
) -> Option<Notice> {
    let topic = topic(record, policy, channel)?;
    let status = status::job_status(record, live, policy, now);
    let (id, name) = (record.key.job, printable(&record.seen.name));
    let (kind, code) = trouble(record).unwrap_or_default();
    let mut body = format!("Job {id} ({name}) on {}: {kind}.\n\n", policy.cluster);
    body.extend(record.blocked.iter().chain(&record.dangling_link()).chain(record.unsaved()).map(explained));
    for output in &status.outputs {
        if let Some(problem) = &output.problem {
            body +=
                &format!("Output {} to {}\n{}", printable(&output.path), printable(&output.uri), explained(problem));
        }
    }
    body += &format!("\nSee: forebay job status {id}\n");
    if let Some(seconds) = status.expires_in_s.filter(|_| code != status::LINK) {
        body += &format!(
            "The files stay in {} for {}. After fixing the cause, run: forebay job retry {id}\n\
             Other choices: forebay job redirect {id} URL, forebay job keep {id} --for 7d, forebay job discard {id}\n",
            status.view,
            short_duration(seconds)
        );
    }
    if let Some(array) = record.seen.array_job {
        body += &format!("Other tasks with this problem send no mail within an hour: forebay job status {array}\n");
    }
    let summary = match channel {
        Channel::Mail => format!("Forebay Job_id={id} Name={name}: {kind} ({code})"),
        Channel::Accounting | Channel::Terminal => status.comment,
    };
    let (job, array, user) = (JobRef::of(&record.seen), record.seen.array_job, record.seen.user.clone());
    let is_needed = record.phase() == JobPhase::Parked;
    Some(Notice { channel, job, id, array, name, user, topic, is_needed, summary, body })
}

impl Reconciler<'_> {
    /// Requests the notices that are due, and stops retrying those that are out of date.
    pub(in crate::core) fn notify(&mut self) {
        for channel in [Channel::Accounting, Channel::Mail, Channel::Terminal] {
            // Accounting addresses the newest job with an id.
            let is_misaddressed = channel != Channel::Mail && self.is_replaced();
            if topic(self.record, self.policy, channel).is_some() && !is_misaddressed {
                self.want(Slot::Notice(channel));
            } else {
                self.record.retries.retain(|retry| retry.slot != Slot::Notice(channel));
            }
        }
    }
}
