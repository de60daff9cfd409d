//! Pipelines: a job resolves its inputs only after the jobs before it have delivered their outputs.
//!
//! Slurm fulfils a dependency when the parent ends, which is before its stage-out, and then stops showing it. The
//! record therefore remembers the parents. Whether or not a dependency links them, a job also waits for an output that
//! is due at one of its sources. If that output never comes, the job is held. Where nothing orders two jobs, as with
//! those of two users or of a sweep, the job only gets a warning.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use forebay_control::stager::Problem;
use forebay_directive::When;

use crate::core::Core;
use crate::core::effect::{Effect, Slot};
use crate::core::ids::Millis;
use crate::core::live::JOBS_AT_ONCE;
use crate::core::record::{InputRecord, OutputRecord, OutputState, Record, Stage};
use crate::core::slurm::slurm_job::SlurmState;
use crate::core::stages::plan::user_problem;

/// The error code of a job whose parent has not delivered.
pub(crate) const UPSTREAM: &str = "E-IN-UPSTREAM";
const STALE: &str = "W-IN-STALE";

/// Whether one URI is the other or lies below it.
pub(crate) fn overlap(a: &str, b: &str) -> bool {
    let (a, b) = (a.trim_end_matches('/'), b.trim_end_matches('/'));
    let below =
        |inner: &str, outer: &str| inner.strip_prefix(outer).is_some_and(|r| r.is_empty() || r.starts_with('/'));
    !a.is_empty() && !b.is_empty() && (below(a, b) || below(b, a))
}

/// What keeps a job from reading its sources as they are.
enum Obstacle {
    /// It waits, and shows this.
    Wait(String),
    /// It goes on, and is told this.
    Warn(String),
    /// It has waited for an output that this job did not deliver.
    Lost(u32),
}

/// The part of a job that is refused for lack of an output, and why.
type Lack = (Slot, String);

/// The jobs that have ended and not delivered, by their id, their array's and their components', and all undelivered outputs.
#[derive(Default)]
struct Undelivered<'a> {
    jobs: BTreeMap<u32, Vec<&'a Record>>,
    outputs: BTreeMap<&'a str, Vec<(&'a Record, &'a OutputRecord)>>,
}

impl<'a> Undelivered<'a> {
    fn of(records: impl Iterator<Item = &'a Record>) -> Self {
        let mut all = Self::default();
        // A record is closed at once if its user has discarded or redirected what it could not deliver.
        let has_given_up =
            |output: &OutputRecord| output.state == OutputState::Dropped || output.redirected_from.is_some();
        for record in records.filter(|record| record.stage <= Stage::Done || record.outputs.iter().any(has_given_up)) {
            let is_due = |output: &&OutputRecord| match output.state {
                OutputState::Waiting => record.stage < Stage::Outgoing && output.when != When::Requeue,
                OutputState::Selected | OutputState::Parked => true,
                _ => record.has_lost(output),
            };
            for output in record.outputs.iter().filter(is_due) {
                all.outputs.entry(output.uri.trim_end_matches('/')).or_default().push((record, output));
            }
            for (named, output) in record.outputs.iter().filter_map(|it| Some((it.redirected_from.as_ref()?, it))) {
                all.outputs.entry(named.trim_end_matches('/')).or_default().push((record, output));
            }
            let is_missing = |output: &OutputRecord| record.has_lost(output) || output.redirected_from.is_some();
            if record.is_delivering() || record.outputs.iter().any(is_missing) {
                for id in [Some(record.key.job), record.seen.array_job.filter(|id| *id != record.key.job)] {
                    id.into_iter().for_each(|id| all.jobs.entry(id).or_default().push(record));
                }
                record.upstream.components.iter().for_each(|id| all.jobs.entry(*id).or_default().push(record));
            }
        }
        all
    }

    /// Iterates over the outputs that go to a source, above it or below it.
    fn at(&self, uri: &str) -> impl Iterator<Item = (&'a Record, &'a OutputRecord)> {
        let uri = uri.trim_end_matches('/');
        let above = uri.match_indices('/').map(|(at, _)| &uri[..at]).chain([uri]).filter_map(|it| self.outputs.get(it));
        let (from, to) = (format!("{uri}/"), format!("{uri}0"));
        let bounds = (std::ops::Bound::Included(from.as_str()), std::ops::Bound::Excluded(to.as_str()));
        let below: Vec<_> = self.outputs.range::<str, _>(bounds).map(|(_, outputs)| outputs).collect();
        above.chain(below).flatten().copied()
    }

    fn parents_of(&self, child: &Record) -> impl Iterator<Item = &'a Record> {
        let is_meant =
            |parent: &&Record| !child.upstream.follows_task || parent.seen.array_task == child.seen.array_task;
        child.upstream.parents.iter().filter_map(|id| self.jobs.get(id)).flatten().copied().filter(is_meant)
    }
}

impl Record {
    /// Whether only other jobs' outputs can keep this job from resolving its inputs.
    pub(crate) fn waits_for_delivery(&self) -> bool {
        self.stage == Stage::Resolving
            && !self.upstream.done
            && self.blocked.is_none()
            && !self.seen.awaits_dependency()
    }

    /// Whether the job has left its nodes, and its outputs are not settled.
    fn is_delivering(&self) -> bool {
        let is_missing = self.missing_since_ms.is_some() && (Stage::Ready..=Stage::Running).contains(&self.stage);
        !self.options.is_plain && (is_missing || (Stage::Flushing..=Stage::Outgoing).contains(&self.stage))
    }

    fn checkpoint_places(&self) -> impl Iterator<Item = &str> {
        self.checkpoints().map(|(line, _)| line.uri.trim_end_matches('/'))
    }

    fn has_lost(&self, output: &OutputRecord) -> bool {
        (output.state == OutputState::Dropped && !output.is_periodic_copy()) || self.skipped_for_ending(output)
    }

    fn is_among(&self, ids: &std::collections::BTreeSet<u32>) -> bool {
        ids.contains(&self.key.job)
            || self.seen.array_job.is_some_and(|id| ids.contains(&id))
            || !self.upstream.components.is_disjoint(ids)
    }

    fn reads(&self, uri: &str) -> Option<usize> {
        self.inputs.iter().position(|input| overlap(&input.uri, uri))
    }

    /// The order of submission. The tasks of an array get their own ids later.
    fn submitted(&self) -> (u64, u32) {
        (self.key.submit_s, self.seen.array_job.unwrap_or(self.key.job))
    }

    /// Whether an output that overlaps `input` is meant for this job, although no dependency says so.
    fn follows(&self, input: &InputRecord, writer: &Self, output: &OutputRecord) -> bool {
        // Each job of a parameter sweep reads one source, and writes to a place of its own in it.
        let is_below = |it: &OutputRecord| {
            overlap(&it.uri, &input.uri) && it.uri.trim_end_matches('/').len() > input.uri.trim_end_matches('/').len()
        };
        let has_own_place =
            self.outputs.iter().any(is_below) && self.outputs.iter().all(|own| !overlap(&own.uri, &output.uri));
        let is_peer = is_below(output) && has_own_place && writer.inputs.iter().any(|it| it.uri == input.uri);
        let is_result = matches!(output.when, When::Success | When::Always) && output.checkpoint.is_none();
        is_result && output.every_ms.is_none() && !is_peer
    }

    /// Whether this job was queued before its user could know that an earlier job would not deliver an output.
    fn has_expected(&self, writer: &Self, output: &OutputRecord) -> bool {
        // Slurm shows a job that has failed, but not a delivery.
        let known_ms = if output.state == OutputState::Dropped { Some(writer.since_ms) } else { writer.run.ended_ms };
        let is_owed = output.required && writer.user.discarded.is_none();
        is_owed && writer.submitted() < self.submitted() && Some(self.since_ms) < known_ms
    }

    /// Returns why this job must wait for a parent.
    fn waits_for_parent(&self, parent: &Self) -> Option<String> {
        let job = parent.key.job;
        match parent.stage_out.parked_ms {
            _ if !parent.is_delivering() => None,
            None => Some(format!("waiting for the outputs of job {job}")),
            Some(_) => parent.is_among(&self.upstream.ok_parents).then(|| parked(job)),
        }
    }
}

fn parked(job: u32) -> String {
    format!("waiting for the parked outputs of job {job}; see: forebay job status {job}")
}

impl Core {
    /// Lets the jobs resolve their inputs that no longer wait for other jobs.
    pub(super) fn check_upstream(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let undelivered = LazyCell::new(|| Undelivered::of(self.records.values()));
        // The first job of each user whose outputs are not known yet.
        let unread = LazyCell::new(|| {
            let arrays = self.live.unsplit.iter().filter(|(_, (_, open))| *open == 0).map(|(id, (uid, _))| (*uid, *id));
            let jobs = self.live.candidates.values().map(|job| (job.uid, job.array_job.unwrap_or(job.job)));
            let mut first = BTreeMap::new();
            for (uid, id) in arrays.chain(jobs) {
                first.entry(uid).and_modify(|first| *first = id.min(*first)).or_insert(id);
            }
            first
        });
        let mut verdicts = Vec::new();
        let mut places = BTreeMap::new();
        let has_turn = |it: &&Record| it.upstream.done && it.blocked.is_none() && it.stage <= Stage::Outgoing;
        self.scheduled()
            .filter(has_turn)
            .for_each(|record| places.extend(record.checkpoint_places().map(|uri| (uri, record))));
        for record in self.scheduled().filter(|record| record.stage == Stage::Resolving && !record.upstream.done) {
            let is_pending = record.seen.state == SlurmState::Pending;
            let follows_unread = || unread.get(&record.seen.uid).is_some_and(|first| *first < record.submitted().1);
            let verdict = if is_pending && record.seen.awaits_dependency() {
                Err(format!("waiting for its dependency {}", record.seen.dependency))
            } else if let Some(other) = record.checkpoint_places().find_map(|uri| places.get(uri)) {
                let who = if other.seen.uid == record.seen.uid {
                    format!("job {}", other.key.job)
                } else {
                    "another user's job".into()
                };
                Err(format!("waiting for {who}, which has the same checkpoint"))
            } else if record.inputs.is_empty()
                && record.upstream.parents.is_empty()
                && record.checkpoint_places().next().is_none()
            {
                Ok((Vec::new(), None))
            } else if is_pending && follows_unread() {
                continue;
            } else {
                let can_wait = is_pending && !record.upstream.ignored;
                self.judge_sources(record, can_wait, &undelivered, now)
            };
            places.extend(
                record
                    .checkpoint_places()
                    .filter(|_| verdict.is_ok() && record.blocked.is_none())
                    .map(|uri| (uri, record)),
            );
            verdicts.push((record.key.clone(), verdict));
        }
        let mut started = 0;
        for (key, verdict) in verdicts {
            let (warnings, lost) = match verdict {
                Ok(found) => found,
                Err(reason) => {
                    self.show_delay(now, &key, Some(reason), effects);
                    continue;
                }
            };
            // Each job that starts changes its record, and so brings the next pass.
            started += 1;
            if started > JOBS_AT_ONCE {
                continue;
            }
            self.live.delays.remove(&key);
            self.touch(now, &key, effects, |reconciler| {
                let record = &mut *reconciler.record;
                (record.upstream.done, record.upstream.ignored, record.stage_in.wait_since_ms) = (true, false, now);
                record.warnings.retain(|warning| warning.code != STALE);
                record.warnings.extend(warnings);
                if !std::mem::take(&mut record.upstream.accepted)
                    && let Some((slot, text)) = lost
                {
                    let remedy = "deliver that output, or accept the source as it is";
                    reconciler.input_refused(slot, user_problem(UPSTREAM, text, remedy));
                }
            });
        }
    }

    /// Returns a warning for each input that may be out of date and what holds the job, or else the reason why it waits.
    fn judge_sources(
        &self,
        record: &Record,
        can_wait: bool,
        undelivered: &Undelivered<'_>,
        now: Millis,
    ) -> Result<(Vec<Problem>, Option<Lack>), String> {
        let for_parent = undelivered.parents_of(record).find_map(|parent| record.waits_for_parent(parent));
        if let Some(reason) = for_parent.filter(|_| can_wait) {
            return Err(reason);
        }
        let mut warnings = Vec::from_iter(self.unsaved_before(record));
        let mut lack = lost(record, undelivered);
        for (index, input) in record.inputs.iter().enumerate() {
            let mut cause = None;
            for (writer, output) in undelivered.at(&input.uri) {
                // A generation is whole, whatever the job that has taken it does next.
                if output.checkpoint.is_some()
                    && input.uri.trim_end_matches('/').len() > output.uri.trim_end_matches('/').len()
                    && writer.stage <= Stage::Running
                {
                    continue;
                }
                match self.obstacle(record, input, writer, output, now) {
                    Some(Obstacle::Wait(reason)) if can_wait => return Err(reason),
                    Some(Obstacle::Wait(_)) => cause = Some("it was not waited for".to_owned()),
                    Some(Obstacle::Lost(job)) => {
                        cause = cause.or(Some(format!("job {job} did not deliver it")));
                        let text = format!("job {job} did not deliver {}", output.uri);
                        lack = lack.or(can_wait.then_some((Slot::Probe(index as u32), text)));
                    }
                    Some(Obstacle::Warn(text)) => cause = cause.or(Some(text)),
                    None => {}
                }
            }
            warnings.extend(cause.map(|cause| {
                let text = format!("{} may lack an earlier job's output: {cause}", input.uri);
                user_problem(STALE, text, "if this job needs it, submit it again with --dependency=afterok")
            }));
        }
        Ok((warnings, lack))
    }

    fn obstacle(
        &self,
        reader: &Record,
        input: &InputRecord,
        writer: &Record,
        output: &OutputRecord,
        now: Millis,
    ) -> Option<Obstacle> {
        let is_sibling = writer.seen.array_job.is_some() && writer.seen.array_job == reader.seen.array_job;
        let is_later = writer.submitted() > reader.submitted() && output.state == OutputState::Waiting;
        if writer.key == reader.key || is_sibling || is_later || reader.is_among(&writer.upstream.parents) {
            return None;
        }
        let (job, is_own) = (writer.key.job, writer.seen.uid == reader.seen.uid);
        let is_parent = writer.is_among(&reader.upstream.parents);
        let who = if is_own || is_parent { format!("job {job}") } else { "another user's job".to_owned() };
        let warn = |state: &str| Some(Obstacle::Warn(format!("{who} {state}")));
        let wait = || Some(Obstacle::Wait(format!("waiting for the outputs of {who}")));
        if let Some(named) = output.redirected_from.as_ref().filter(|_| !overlap(&output.uri, &input.uri)) {
            return warn("has redirected it").filter(|_| !self.was_delivered_since(writer, named));
        }
        // A parent that has not ended was named by `after:`, so the two are meant to run together.
        let is_ordered = || is_own && !is_parent && reader.follows(input, writer, output);
        match output.state {
            OutputState::Committed => None,
            OutputState::Parked if is_own || is_parent => Some(Obstacle::Wait(parked(job))),
            OutputState::Parked => warn("has parked it"),
            OutputState::Selected if output.is_periodic_copy() => None,
            OutputState::Selected => wait(),
            OutputState::Waiting if writer.is_delivering() => wait(),
            OutputState::Waiting if !is_ordered() => warn("has not delivered it yet"),
            OutputState::Waiting if writer.blocked.is_some() || self.rank(writer, now).deferred && writer.seen.held => {
                let remedy = format!("to start without its output: forebay job retry {}", reader.key.job);
                Some(Obstacle::Wait(format!("waiting for job {job}, which is held; {remedy}")))
            }
            OutputState::Waiting => wait(),
            _ if self.was_delivered_since(writer, &output.uri) => None,
            _ if is_ordered() && reader.has_expected(writer, output) => Some(Obstacle::Lost(job)),
            _ => warn("did not deliver it"),
        }
    }

    fn was_delivered_since(&self, writer: &Record, uri: &str) -> bool {
        let delivers = |output: &OutputRecord| output.state == OutputState::Committed && output.uri == uri;
        self.records
            .values()
            .any(|other| other.run.ended_ms >= writer.run.ended_ms && other.outputs.iter().any(delivers))
    }
}

/// Finds an output that a parent should have delivered and did not: one that the job reads, or that its success needs.
fn lost(record: &Record, undelivered: &Undelivered<'_>) -> Option<Lack> {
    undelivered.parents_of(record).find_map(|parent| {
        parent.outputs.iter().filter(|output| !output.is_drop_box_check()).find_map(|output| {
            let is_dropped = output.state == OutputState::Dropped && parent.has_lost(output);
            let is_lost = is_dropped || parent.skipped_for_unknown_ending(output);
            // A job that reads the new place was written for the redirection.
            let named = output.redirected_from.as_ref().filter(|_| record.reads(&output.uri).is_none());
            let uri = named.or(is_lost.then_some(&output.uri))?;
            let is_needed = output.required && parent.is_among(&record.upstream.ok_parents);
            let slot = record.reads(uri).map(|index| Slot::Probe(index as u32)).or(is_needed.then_some(Slot::View))?;
            Some((slot, format!("job {} did not deliver {uri}", parent.key.job)))
        })
    })
}

#[cfg(test)]
#[path = "upstream_tests.rs"]
mod tests;
