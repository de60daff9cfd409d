//! Builds the job status and job report that users see from a record.

use forebay_control::stager::{InputStatus, JobPhase, JobReport, JobStatus, OutputStatus, Problem};
use forebay_control::text::{short_size, snapshot_line};
use forebay_program::console::printable;
use forebay_wire::tier::{LeftOut, LeftOutReason, TaskState};

use crate::core::effect::Slot;
use crate::core::ids::Millis;
use crate::core::live::VolatileState;
use crate::core::policy::Policy;
use crate::core::record::{OutputRecord, OutputState, Record, Stage};
use crate::core::slurm::slurm_job::Ending;
use crate::core::stages::plan::user_problem;
use crate::core::user::comment;
use crate::core::user::paths;
use crate::fs::{StagingDirection, problem_of};

/// The code of [`dangling_link`].
pub(super) const LINK: &str = "W-OUT-LINK";

/// Sums over a job's inputs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Totals {
    pub files: u64,
    pub bytes: u64,
    pub ready_bytes: u64,
    pub moved_bytes: u64,
}

pub(crate) fn totals(record: &Record, live: &VolatileState) -> Totals {
    let mut sum = Totals::default();
    for (index, input) in record.inputs.iter().enumerate() {
        let status = input_status(record, live, index);
        sum.files += status.files;
        sum.bytes += status.bytes;
        sum.ready_bytes += status.ready_bytes;
        let recall = live.progress.get(&(record.key.clone(), Slot::Recall(index as u32)));
        sum.moved_bytes += input.recalled_bytes + recall.map_or(0, |p| p.moved_bytes);
    }
    sum
}

fn input_status(record: &Record, live: &VolatileState, index: usize) -> InputStatus {
    let input = &record.inputs[index];
    let probed = input.probed.as_ref().map_or((0, 0), |probed| (probed.files, probed.bytes));
    let (files, bytes) = input.imported.unwrap_or(probed);
    let recall = live.progress.get(&(record.key.clone(), Slot::Recall(index as u32)));
    let (ready_files, ready_bytes) = match recall {
        _ if input.hot || input.streamed => (files, bytes),
        Some(progress) => (progress.done_files.min(files), progress.done_bytes.min(bytes)),
        None => (0, 0),
    };
    let left_out = input.probed.as_ref().map(|probed| probed.left_out.clone()).unwrap_or_default();
    let (name, uri, snapshot) = (input.name.clone(), input.uri.clone(), input.probed_snapshot().cloned());
    InputStatus {
        name,
        uri,
        files,
        bytes,
        ready_files,
        ready_bytes,
        left_out,
        snapshot,
        version: input.version(),
        problem: input.skipped.clone(),
    }
}

pub(in crate::core) fn output_status(record: &Record, live: &VolatileState, index: usize) -> OutputStatus {
    let output = &record.outputs[index];
    let progress = live.progress.get(&(record.key.clone(), Slot::Export(index as u32)));
    let found = progress.map_or((0, 0), |p| (p.files, p.bytes));
    let done = progress.map_or((0, 0), |p| (p.done_files, p.done_bytes));
    let (files, bytes) = output.committed.unwrap_or(found);
    let (done_files, done_bytes) = output.committed.unwrap_or(done);
    let committed = output.state == OutputState::Committed || output.keeps_generation();
    OutputStatus {
        path: output.shown_path(),
        uri: output.uri.clone(),
        files,
        bytes,
        done_files,
        done_bytes,
        committed,
        left_out: output.left_out.clone(),
        // A periodic copy on its way remembers the generation before it, which is not the one that the job started from.
        generation: output.generation().filter(|_| committed || output.copy.is_none()),
        version_uri: output.version_uri.clone().filter(|_| output.state == OutputState::Committed),
        problem: output
            .problem
            .clone()
            .or_else(|| not_copied(record, output))
            .or_else(|| delay(record, live, index).map(|(_, problem)| problem)),
    }
}

/// Returns the error that an output's clone or export is retrying after, and since when if a whole try has failed.
pub(in crate::core) fn delay(record: &Record, live: &VolatileState, index: usize) -> Option<(Option<Millis>, Problem)> {
    let slot = Slot::Export(index as u32);
    let retry = record.retries.iter().find(|retry| [slot, Slot::Clone(index as u32)].contains(&retry.slot));
    let since = retry.map(|retry| retry.since_ms);
    match live.progress.get(&(record.key.clone(), slot)).map(|progress| (&progress.state, progress.done_bytes)) {
        Some((TaskState::Retrying(error), _)) => {
            Some((since, problem_of(&error.clone().into(), StagingDirection::Out)))
        }
        Some((_, 1..)) => None,
        _ => retry.map(|retry| (since, retry.problem.clone())),
    }
}

/// Returns when the scratch is removed or parked outputs are given up, once that is decided.
fn expiry(record: &Record, policy: &Policy) -> Option<Millis> {
    let parked = record.stage_out.parked_ms.map(|since| since.saturating_add(policy.keep_parked_ms));
    let parked = parked.map(|until| until.max(record.user.keep_until_ms.unwrap_or(0)));
    parked.or(record.stage_out.remove_at_ms).filter(|_| record.view.exists)
}

/// Returns why an output that the job asked for was skipped.
pub(in crate::core) fn not_copied(record: &Record, output: &OutputRecord) -> Option<Problem> {
    if !record.skipped_for_ending(output) {
        return None;
    }
    let remedy = match record.view.exists {
        true => format!("check the results in the job's scratch; forebay job retry {} copies them", record.key.job),
        false => "the scratch has expired; run the job again".to_owned(),
    };
    let (code, cause) = match record.run.ending {
        Some(Ending::Unknown) => ("E-OUT-UNKNOWN", "Slurm no longer knows how the job ended"),
        Some(Ending::Cancelled) => ("E-OUT-SKIPPED", "the job was cancelled and the output has when=success"),
        Some(Ending::Timeout) => ("E-OUT-SKIPPED", "the job ran out of time and the output has when=success"),
        _ => ("E-OUT-SKIPPED", "the job failed and the output has when=success"),
    };
    Some(user_problem(code, format!("not copied, because {cause}"), remedy))
}

/// Iterates over the outputs with their indices, except copies that had nothing to copy or have become obsolete.
fn shown_outputs(record: &Record) -> impl Iterator<Item = (usize, &OutputRecord)> {
    record.outputs.iter().enumerate().filter(|(_, output)| {
        let is_newer = |other: &OutputRecord| {
            other.uri == output.uri
                && other.committed.is_some()
                && match output.state == OutputState::Committed || output.keeps_generation() {
                    true => (other.generation(), other.serial()) > (output.generation(), output.serial()),
                    false => other.state == OutputState::Committed && other.serial() > output.serial(),
                }
        };
        let is_old_generation = output.checkpoint.is_some() && record.outputs.iter().any(is_newer);
        let has_no_start =
            output.checkpoint.as_ref().is_some_and(|it| it.has_other_saves && record.run.ending.is_some());
        (output.copy.is_none() && !has_no_start)
            || (output.copy.is_some()
                && (output.state != OutputState::Skipped || output.problem.is_some() || output.keeps_generation())
                && !is_old_generation)
    })
}

/// Returns the job's status, as `forebay job status` shows it.
pub(crate) fn job_status(record: &Record, live: &VolatileState, policy: &Policy, now: Millis) -> JobStatus {
    let waiting = || record.retries.iter().find(|retry| retry.slot.stages_in()).map(|retry| retry.problem.clone());
    let outputs: Vec<_> = shown_outputs(record).map(|(index, _)| output_status(record, live, index)).collect();
    let skipped = || record.inputs.iter().find_map(|input| input.skipped.clone());
    let lost = || outputs.iter().find_map(|output| output.problem.clone()).filter(|_| record.stage >= Stage::Outgoing);
    JobStatus {
        job: record.key.job,
        name: record.seen.name.clone(),
        uid: record.seen.uid,
        restart: record.attempt,
        phase: record.phase(),
        slurm_state: record.seen.state.word().to_owned(),
        comment: comment::of(record, live, policy, now),
        problem: record
            .blocked
            .as_ref()
            .or(record.stage_in.cancelled_for.as_ref())
            .cloned()
            .or_else(waiting)
            .or_else(lost)
            .or_else(skipped),
        inputs: (0..record.inputs.len()).map(|index| input_status(record, live, index)).collect(),
        outputs,
        view: if record.view.exists { record.view_path(&policy.mount) } else { String::new() },
        eta_s: comment::eta_s(record, live, now),
        array_job: record.seen.array_job,
        array_task: record.seen.array_task,
        expires_in_s: expiry(record, policy).map(|at| at.saturating_sub(now) / 1000),
        warnings: record.all_warnings().chain(record.dangling_link()).collect(),
    }
}

/// Returns the seconds from the first entry into a phase in `from` to the next entry into one in `to`, or to `now`.
fn between(record: &Record, from: &[JobPhase], to: &[JobPhase], now: Millis) -> f64 {
    let Some(start) = record.history.iter().position(|(_, phase)| from.contains(phase)) else { return 0.0 };
    let start_ms = record.history[start].0;
    let end = record.history[start + 1..].iter().find(|(_, phase)| to.contains(phase)).map_or(now, |(at, _)| *at);
    end.saturating_sub(start_ms) as f64 / 1000.0
}

/// Returns the job's report, as `forebay job report` shows it.
pub(crate) fn report(record: &Record, live: &VolatileState, policy: &Policy, now: Millis) -> JobReport {
    use JobPhase::{Bound, Cancelling, Closed, Done, Flushing, Outgoing, Parked, Ready, Running, Sealed};
    let status = job_status(record, live, policy, now);
    let first: Vec<JobPhase> = record.history.first().map(|(_, phase)| *phase).into_iter().collect();
    let over = [Flushing, Sealed, Outgoing, Parked, Done, Closed, Cancelling];
    let any_run = [&[Ready, Bound, Running][..], &over].concat();
    let mut report = JobReport {
        nodes: record.run.nodes.iter().map(|node| node.node.clone()).collect(),
        stage_in_s: between(record, &first, &any_run, now),
        queue_s: between(record, &[Ready], &[&[Bound, Running][..], &over].concat(), now),
        run_s: between(record, &[Bound, Running], &over, now),
        flush_s: between(record, &[Flushing], &[Sealed, Outgoing, Parked, Done, Closed], now),
        stage_out_s: between(record, &[Sealed, Outgoing], &[Done, Closed], now),
        recalled_bytes: totals(record, live).moved_bytes,
        saved_bytes: compressed(record).1,
        paths: paths::total(record),
        io: None,
        text: String::new(),
        status,
    };
    report.text = text(record, &report);
    report
}

/// Returns the bytes that the job left behind, as far as known, and the bytes that compression saved on them.
fn compressed(record: &Record) -> (u64, u64) {
    let copied = record.outputs.iter().filter_map(|output| Some((output.committed?.1, output.saved_bytes)));
    record.stage_out.removed.unwrap_or_else(|| copied.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1)))
}

fn per_second(bytes: u64, seconds: f64) -> String {
    if seconds <= 0.0 { "-".into() } else { format!("{}/s", short_size((bytes as f64 / seconds) as u64)) }
}

/// Formats the human-readable report. It contains only measured values.
fn text(record: &Record, report: &JobReport) -> String {
    let status = &report.status;
    let state = &status.slurm_state;
    let mut lines = vec![
        format!(
            "Forebay report  job {} ({})  attempt {}  {state}  nodes {}",
            status.job,
            printable(&status.name),
            record.attempt + 1,
            report.nodes.len()
        ),
        format!(
            " wait for data {:.1}s  then in the queue {:.1}s  run {:.1}s",
            report.stage_in_s, report.queue_s, report.run_s
        ),
    ];
    lines.extend(
        record.stage_in.cancelled_for.iter().map(|problem| format!(" CANCELLED {} {}", problem.code, problem.text)),
    );
    for input in &status.inputs {
        lines.push(format!(
            " in   {} {} {} files hot {}/{}",
            input.name,
            short_size(input.bytes),
            input.files,
            short_size(input.ready_bytes),
            short_size(input.bytes)
        ));
        lines.extend(input.problem.iter().map(|problem| format!("      SKIPPED {} {}", problem.code, problem.text)));
        let version = input.version.iter().filter(|_| input.snapshot.is_none());
        lines.extend(version.map(|version| format!("      version {version} of {}", input.uri)));
        lines.extend(input.snapshot.iter().map(|snapshot| format!("      {}", snapshot_line(snapshot))));
        lines.extend(input.left_out.iter().map(|entries| format!("      {entries}")));
    }
    if !status.inputs.is_empty() {
        let staging = between(record, &[JobPhase::Staging], &[JobPhase::Ready], 0);
        let rate = per_second(report.recalled_bytes, staging);
        lines.push(format!(" recalled {} in {staging:.1}s {rate}", short_size(report.recalled_bytes)));
    }
    for (output, kept) in status.outputs.iter().zip(shown_outputs(record).map(|(_, kept)| kept)) {
        let word = match kept.state {
            OutputState::Waiting | OutputState::Skipped if kept.checkpoint.is_some() && kept.copy.is_none() => {
                "checkpoint"
            }
            OutputState::Waiting => "waiting",
            OutputState::Skipped if kept.keeps_generation() => "COMMITTED",
            OutputState::Selected => "copying",
            OutputState::Committed => "COMMITTED",
            OutputState::Skipped if record.skipped_for_ending(kept) => "NOT COPIED",
            OutputState::Skipped => "not asked for",
            OutputState::Nothing => "nothing there",
            OutputState::Dropped => "FAILED",
            OutputState::Parked => "PARKED",
        };
        let why = output.problem.as_ref().map(|p| format!(" {} {}", p.code, p.text)).unwrap_or_default();
        lines.push(format!(
            " out  {} {} {} files {word} {}{why}",
            output.path,
            short_size(output.bytes),
            output.files,
            output.place()
        ));
        lines.extend(output.left_out.iter().map(|entries| format!("      {entries}")));
    }
    lines.extend(status.warnings.iter().map(|warning| format!(" warning {} {}", warning.code, warning.text)));
    if report.saved_bytes > 0 {
        let (bytes, saved) = compressed(record);
        lines.push(format!(" compression saved {} of {}", short_size(saved), short_size(bytes)));
    }
    if !record.run.paths.is_empty() {
        lines.extend(paths::lines(&report.paths));
    }
    lines.push(format!(" timings  flush {:.1}s  out {:.1}s", report.flush_s, report.stage_out_s));
    lines.iter().map(|line| printable(line) + "\n").collect()
}

impl Record {
    /// The warnings that the job's tasks print when they start.
    pub(in crate::core) fn all_warnings(&self) -> impl Iterator<Item = Problem> {
        let mixed = self.inputs.iter().filter_map(|input| {
            let count = LeftOut::count_of(&input.probed.as_ref()?.left_out, LeftOutReason::Earlier);
            let text = format!("{} also has {count} files of an earlier delivery, which are not staged", input.uri);
            (count > 0).then(|| {
                user_problem(
                    "W-IN-MIXED",
                    text,
                    "delete them, or add exclude=_forebay_manifest.json if the job needs them",
                )
            })
        });
        let probed = self.inputs.iter().flat_map(|input| &input.probed).flat_map(|probed| &probed.warnings);
        self.warnings.iter().filter(|warning| warning.code != LINK).chain(probed).cloned().chain(mixed)
    }

    /// Warns of a delivered link that leads nowhere at its destination.
    pub(in crate::core) fn dangling_link(&self) -> Option<Problem> {
        let output = self.outputs.iter().find(|it| LeftOut::count_of(&it.left_out, LeftOutReason::LinkTarget) > 0);
        let of_checkpoint = || self.warnings.iter().find(|warning| warning.code == LINK).cloned();
        output.map(|output| dangling_link(&output.uri)).or_else(of_checkpoint)
    }
}

/// The warning about a link at the destination `uri` that worked only inside its job.
pub fn dangling_link(uri: &str) -> Problem {
    user_problem(LINK, format!("a link in {uri} will dangle: its target was not delivered"), "copy the target instead")
}
