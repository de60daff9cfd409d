//! The admin comment that users see in `squeue -O AdminComment`: one line of at most 200 characters.

use chrono::{DateTime, Local};
use forebay_control::stager::JobPhase;
use forebay_control::text::short_size;
use forebay_directive::mark::{COMMENT_SEPARATOR as SEPARATOR, split_comment};
use forebay_wire::tier::TaskState;

use crate::core::effect::Slot;
use crate::core::ids::Millis;
use crate::core::live::VolatileState;
use crate::core::policy::Policy;
use crate::core::reconciler::Reconciler;
use crate::core::record::{OutputState, Record, Stage};
use crate::core::stages::checkpoints::{DAMAGED, START};
use crate::core::stages::plan::MARK;
use crate::core::stages::relief::Pushback;
use crate::core::user::status::totals;

/// Maximum length of Forebay's part of the comment, in characters.
pub const MAX_CHARS: usize = 200;

/// Formats a timestamp as local time of day, `HH:MM`.
pub fn clock(at: Millis, policy: &Policy) -> String {
    let utc = DateTime::from_timestamp_millis(at.try_into().unwrap_or(0)).unwrap_or_default();
    let time = if policy.local_time { utc.with_timezone(&Local).time() } else { utc.time() };
    time.format("%H:%M").to_string()
}

/// Returns the job's recall rate in bytes per second, or `None` if it cannot be measured yet.
pub(crate) fn rate(record: &Record, live: &VolatileState, now: Millis) -> Option<u64> {
    let (since, from) = live.rate_from.get(&record.key)?;
    let elapsed = now.saturating_sub(*since);
    let moved = totals(record, live).ready_bytes.saturating_sub(*from);
    (elapsed >= 1_000 && moved > 0).then(|| (u128::from(moved) * 1000 / u128::from(elapsed)) as u64)
}

/// Estimates the seconds until the inputs are staged, or returns `None` if there is no rate yet.
pub(crate) fn eta_s(record: &Record, live: &VolatileState, now: Millis) -> Option<u64> {
    if record.stage != Stage::Staging {
        return None;
    }
    let totals = totals(record, live);
    let rate = rate(record, live, now)?;
    Some(totals.bytes.saturating_sub(totals.ready_bytes).div_ceil(rate.max(1)))
}

fn staging(record: &Record, live: &VolatileState, policy: &Policy, now: Millis) -> String {
    let totals = totals(record, live);
    for slot in (0..record.inputs.len() as u32).flat_map(|index| [Slot::Import(index), Slot::Recall(index)]) {
        let progress = live.progress.get(&(record.key.clone(), slot));
        if let Some(TaskState::Retrying(error)) = progress.map(|progress| &progress.state) {
            return format!("waiting, {error}");
        }
    }
    let percent = (u128::from(totals.ready_bytes) * 100).checked_div(u128::from(totals.bytes)).unwrap_or(0);
    let mut text = format!("{percent}% {}/{}", short_size(totals.ready_bytes), short_size(totals.bytes));
    if let Some(rate) = rate(record, live, now) {
        text.push_str(&format!(" {}/s", short_size(rate)));
    }
    if let Some(eta) = eta_s(record, live, now) {
        text.push_str(&format!(" ETA {}", clock(now + eta * 1000, policy)));
    }
    text
}

fn seconds(record: &Record, from: JobPhase, to: JobPhase) -> u64 {
    match (record.entered(from), record.entered(to)) {
        (Some(from), Some(to)) => to.saturating_sub(from) / 1000,
        _ => 0,
    }
}

/// Returns the compact summary that remains as the comment after the job has ended.
fn last_word(record: &Record, live: &VolatileState) -> String {
    let bytes_in = totals(record, live).bytes;
    let out: u64 = record.outputs.iter().filter_map(|output| output.committed).map(|(_, bytes)| bytes).sum();
    let stage_in = record
        .history
        .first()
        .map_or(0, |(first, _)| record.entered(JobPhase::Ready).map_or(0, |ready| ready.saturating_sub(*first) / 1000));
    let stage_out = seconds(record, JobPhase::Outgoing, JobPhase::Done);
    let lost = record.outputs.iter().find(|output| output.state == OutputState::Dropped);
    let skipped = record.outputs.iter().find_map(|output| crate::core::user::status::not_copied(record, output));
    let missed = record.inputs.iter().find_map(|input| input.skipped.as_ref());
    let verdict = match (lost.and_then(|output| output.problem.as_ref()), skipped, missed) {
        (Some(problem), ..) => format!("OUT=FAILED {} {}", problem.code, problem.text),
        (_, Some(problem), _) => format!("OUT=SKIPPED {} {}", problem.code, problem.text),
        (.., Some(problem)) => format!("IN=SKIPPED {} {}", problem.code, problem.text),
        _ if record.entered(JobPhase::Cancelling).is_some() && record.run.ending.is_none() => {
            let cause = record.stage_in.cancelled_for.as_ref().map(|it| format!(", {} {}", it.code, it.text));
            format!("never started{}", cause.unwrap_or_default())
        }
        _ => match record.run.paths.values().find_map(|report| report.loss.as_ref()) {
            Some(paths) => format!("OUT=FAILED E-OUT-INCOMPLETE a node has lost the job's changes to {paths}"),
            None => record
                .unsaved()
                .cloned()
                .or(record.dangling_link())
                .map_or("ok".to_owned(), |it| format!("ok, but {} {}", it.code, it.text)),
        },
    };
    format!("forebay:v1 in={}/{stage_in}s out={}/{stage_out}s {verdict}", short_size(bytes_in), short_size(out))
}

/// Returns the comment that the job should have now.
pub(crate) fn of(record: &Record, live: &VolatileState, policy: &Policy, now: Millis) -> String {
    let job = record.key.job;
    let text = match record.phase() {
        JobPhase::New => "waiting for data".to_owned(),
        JobPhase::Resolving if live.waits_for_id.contains(&record.key) => {
            format!("waiting for the data of an older job {job} to leave /job/{job}")
        }
        JobPhase::Resolving | JobPhase::Staging if live.delays.contains_key(&record.key) => {
            live.delays[&record.key].clone()
        }
        JobPhase::Resolving => {
            let (sources, s) = (record.inputs.len(), if record.inputs.len() == 1 { "" } else { "s" });
            format!("resolving {sources} source{s}")
        }
        JobPhase::Admitted => format!("preparing, {} to stage in", short_size(totals(record, live).bytes)),
        JobPhase::Staging if live.running(&record.key).iter().any(|(slot, _)| matches!(slot, Slot::Restore(_))) => {
            "restoring its checkpoint".to_owned()
        }
        JobPhase::Staging => staging(record, live, policy, now),
        JobPhase::WaitUser => record.blocked.as_ref().map_or_else(String::new, |problem| {
            if problem.remedy.contains("forebay job") || record.stage == Stage::New {
                format!("{} {}; {}", problem.code, problem.text, problem.remedy)
            } else {
                format!("{} {}; {}, then: forebay job retry {job}", problem.code, problem.text, problem.remedy)
            }
        }),
        JobPhase::WaitInfra => {
            let retry = record.retries.iter().find(|retry| retry.slot.stages_in());
            retry.map_or_else(String::new, |retry| {
                format!("waiting since {}, {}", clock(retry.since_ms, policy), retry.problem.text)
            })
        }
        JobPhase::Ready if record.seen.held_by_admin() => "data ready, but an administrator holds the job".to_owned(),
        JobPhase::Ready if record.space.pushback == Pushback::Holding => "giving its space to another job".to_owned(),
        JobPhase::Ready if record.inputs.iter().any(|input| input.skipped.is_some()) => {
            format!("data ready, except for a skipped input; see: forebay job status {job}")
        }
        JobPhase::Ready
            if let Some(it) = record.all_warnings().find(|it| [START, DAMAGED].contains(&it.code.as_str())) =>
        {
            format!("data ready, but {} {}", it.code, it.text)
        }
        JobPhase::Ready => "data ready".to_owned(),
        JobPhase::Bound | JobPhase::Running => running(record, live),
        JobPhase::Flushing => "waiting for the nodes to write their data".to_owned(),
        JobPhase::Sealed | JobPhase::Outgoing => outgoing(record, live, policy),
        JobPhase::Parked => parked(record),
        JobPhase::Done if record.outputs.iter().any(|output| record.skipped_for_unknown_ending(output)) => {
            format!("OUT=KEPT the job's ending is unknown; to copy its results: forebay job retry {job}")
        }
        JobPhase::Done | JobPhase::Closed => return clip(&last_word(record, live)),
        JobPhase::Cancelling => "cancelled, releasing data".to_owned(),
    };
    clip(&format!("{MARK} {text}"))
}

fn running(record: &Record, live: &VolatileState) -> String {
    let is_delayed =
        (0..record.outputs.len()).any(|index| crate::core::user::status::delay(record, live, index).is_some());
    let trouble = match (record.copy_problem(), record.dangling_link()) {
        (Some(problem), _) if problem.code == crate::core::NOT_AT_REST => format!("{} {}", problem.code, problem.text),
        (Some(problem), _) => format!("a copy has failed ({})", problem.code),
        _ if is_delayed => "a copy is delayed".to_owned(),
        _ if let Some(warning) = record.unsaved() => format!("{} {}", warning.code, warning.text),
        (None, Some(warning)) => format!("a delivered link dangles ({})", warning.code),
        (None, None) => return "running".to_owned(),
    };
    format!("running, but {trouble}; see: forebay job status {}", record.key.job)
}

fn outgoing(record: &Record, live: &VolatileState, policy: &Policy) -> String {
    let delayed = (0..record.outputs.len()).find_map(|index| crate::core::user::status::delay(record, live, index));
    match (delayed, live.queue_place(&record.key)) {
        (Some((Some(since), problem)), _) => {
            format!("results waiting since {}, {}", clock(since, policy), problem.text)
        }
        (Some((None, problem)), _) => format!("results waiting, {}", problem.text),
        (None, Some(place)) if live.transfers.len() >= policy.max_transfers => {
            format!("copying results, queued #{place} behind other transfers")
        }
        (None, _) => "copying results".to_owned(),
    }
}

fn parked(record: &Record) -> String {
    let output = record.outputs.iter().find(|output| output.state == OutputState::Parked);
    output.and_then(|output| output.problem.as_ref()).map_or_else(String::new, |problem| {
        format!(
            "OUT=PARKED {} {}; {}, then: forebay job retry {}",
            problem.code, problem.text, problem.remedy, record.key.job
        )
    })
}

fn clip(text: &str) -> String {
    // The text after a separator would be taken for the site's, and kept.
    let one_line = text.replace(char::is_control, " ").replace(SEPARATOR, " / ");
    if one_line.chars().count() <= MAX_CHARS {
        return one_line;
    }
    let mut short: String = one_line.chars().take(MAX_CHARS - 3).collect();
    short.push_str("...");
    short
}

/// Whether `comment` contains `ours` as one of its parts.
pub(crate) fn shows(comment: &str, ours: &str) -> bool {
    comment.split(SEPARATOR).any(|part| part.trim() == ours.trim())
}

/// Replaces Forebay's part of a comment and keeps the parts that others wrote.
pub fn merge(existing: &str, ours: &str) -> String {
    let (before, _, after) = split_comment(existing).unwrap_or((existing, "", ""));
    let parts = before.split(SEPARATOR).chain(after.split(SEPARATOR)).map(str::trim);
    let others = parts.filter(|part| !part.is_empty() && !part.starts_with(MARK));
    std::iter::once(ours).chain(others).collect::<Vec<_>>().join(SEPARATOR)
}

impl Reconciler<'_> {
    /// Updates the comment if it is out of date: immediately for a phase change, rate-limited for progress.
    pub(in crate::core) fn comment(&mut self) {
        // Slurm refuses to change the comment of a job that has ended.
        let has_ended = self.record.seen.state.ending().is_some() || self.record.missing_since_ms.is_some();
        if !self.record.comments || has_ended || self.is_being_released() {
            return;
        }
        let text = of(self.record, self.live, self.policy, self.now);
        let (shown, at) = &self.record.comment;
        if *shown == text {
            return;
        }
        // Each comment is a Slurm command. Most tasks of an array are ready before a user could read theirs.
        let is_passing = matches!(self.record.phase(), JobPhase::Resolving | JobPhase::Admitted | JobPhase::Staging);
        let shown_from = self.record.since_ms.saturating_add(self.policy.comment_interval_ms.max(5_000));
        if is_passing && self.record.seen.array_job.is_some() && self.now < shown_from {
            return self.wake_at(shown_from);
        }
        let progress =
            self.record.stage == Stage::Staging && *at >= self.record.since_ms && self.record.blocked.is_none();
        let next_at = at.saturating_add(self.policy.comment_interval_ms);
        if progress && self.now < next_at {
            return self.wake_at(next_at);
        }
        if self.live.runs(&self.record.key, Slot::Comment) {
            return;
        }
        self.want(Slot::Comment);
        if self.live.runs(&self.record.key, Slot::Comment) {
            self.record.comment = (text, self.now);
        }
    }
}

#[cfg(test)]
#[path = "comment_tests.rs"]
mod tests;
