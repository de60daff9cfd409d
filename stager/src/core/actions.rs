//! Builds the full action of an effect from the job's record, at the time the effect is requested.

use forebay_control::view::ControlFile;
use forebay_directive::{Conflict, Output};

use crate::core::attach;
use crate::core::delivery::{Export, Occasion, OutputFiles, Restore};
use crate::core::effect::{Action, CloneSource, JobRef, Slot, Work};
use crate::core::ids::{Millis, TaskKind, task_id};
use crate::core::live::VolatileState;
use crate::core::policy::Policy;
use crate::core::record::{InputRecord, OutputRecord, Record};
use crate::core::user::comment;
use crate::core::user::status;

/// Returns the action for a slot, or `None` if the record has no work for that slot.
pub(crate) fn action_of(
    record: &Record,
    slot: Slot,
    live: &VolatileState,
    policy: &Policy,
    now: Millis,
) -> Option<Action> {
    let job = record.key.job;
    let (uid, gid) = (record.seen.uid, record.seen.gid);
    let reference = JobRef::of(&record.seen);
    Some(match slot {
        Slot::Script | Slot::Split | Slot::Import(_) | Slot::Recall(_) => return None,
        Slot::Probe(index) => {
            let input = record.inputs.get(index as usize)?;
            let (uri, InputRecord { include, exclude, damaged_generation, .. }) =
                (input.source().into(), input.clone());
            Action::Probe { uri, uid, gid, write: false, damaged: damaged_generation, include, exclude }
        }
        Slot::ProbeOut(index) => {
            let OutputRecord { uri, include, exclude, .. } = record.outputs.get(index as usize)?.clone();
            Action::Probe { uri, uid, gid, write: true, damaged: None, include, exclude }
        }
        Slot::Dataset(index) => {
            let input = record.inputs.get(index as usize)?;
            match input.snapshot {
                Some(snapshot) => Action::HoldSnapshot { snapshot, uri: input.uri.clone(), job, held: true },
                None if input.is_path() => Action::UseInPlace(input.probed.as_ref()?.in_place?),
                None => Action::Dataset { dataset: input.dataset?, uid, gid, job },
            }
        }
        Slot::View => Action::CreateView(record.view_spec()),
        Slot::Aside => Action::MoveView { job, to: record.name_aside() },
        Slot::Confirm(_) => Action::AwaitJournal,
        Slot::Export(_)
        | Slot::Remove
        | Slot::Restore(_)
        | Slot::RemoveClone(_)
        | Slot::Evict
        | Slot::EvictOutput(_) => run(record, slot, policy)?,
        Slot::Workspace(index) => {
            Action::FindWorkspace { workspace: record.options.workspaces.get(index as usize)?.clone(), uid, gid }
        }
        Slot::CloneInput(index) => {
            let input = record.inputs.get(index as usize)?;
            let source = CloneSource::Input { name: input.name.clone(), dataset: input.dataset? };
            Action::Clone { view: record.view_name(), uid, gid, source }
        }
        Slot::Clone(index) => {
            let output = record.outputs.get(index as usize)?;
            let (serial, files, rest) =
                (output.copy.as_ref()?.serial, Box::new(files_of(record, output, policy)), record.rest(output));
            let source = CloneSource::Output { serial, files, rest, marks: record.marks() };
            Action::Clone { view: record.view_name(), uid, gid, source }
        }
        Slot::UserComment => Action::UserComment { job: reference, text: record.seen.comment_without_note() },
        Slot::Control(ControlFile::Attach) => {
            Action::Control { job, file: ControlFile::Attach, json: attach::document(record, policy) }
        }
        Slot::Control(file) => {
            let json = match file {
                ControlFile::Report => serde_json::to_string(&status::report(record, live, policy, now)),
                _ => serde_json::to_string(&status::job_status(record, live, policy, now)),
            };
            Action::Control { job, file, json: json.ok()? }
        }
        Slot::Release => Action::Release(reference),
        Slot::Hold if record.hold.relabelled => Action::ReclaimHold(reference),
        Slot::Hold => Action::Hold(reference),
        Slot::CancelJob => Action::CancelJob(reference),
        Slot::Requeue => match record.space.grace {
            Some(super::stages::relief::Grace::Due(_)) => Action::Warn(reference),
            _ => Action::Requeue(reference),
        },
        Slot::Comment => Action::Comment {
            text: comment::merge(&record.seen.admin_comment, &comment::of(record, live, policy, now)),
            job: reference,
        },
        Slot::Notice(channel) => Action::Notify(super::user::notice::due(record, channel, live, policy, now)?),
        Slot::Nodes => Action::ReadNodes { job, restart: record.attempt },
        Slot::DropHold(index) => {
            let input = record.inputs.get(index as usize)?;
            match input.snapshot {
                Some(snapshot) => Action::HoldSnapshot { snapshot, uri: input.uri.clone(), job, held: false },
                None => Action::DropHold { dataset: input.dataset?, job },
            }
        }
    })
}

fn run(record: &Record, slot: Slot, policy: &Policy) -> Option<Action> {
    let copy = slot.output().and_then(|index| record.outputs.get(index as usize)?.copy.as_ref());
    let (kind, index, work) = match slot {
        Slot::Export(index) => (TaskKind::Export, index, export(record, index, policy)?),
        Slot::RemoveClone(_) => (TaskKind::Remove, 0, Work::RemoveClone(copy?.serial)),
        Slot::Restore(index) => {
            (TaskKind::Export, index, Work::Restore(Box::new(record.restore(record.outputs.get(index as usize)?)?)))
        }
        Slot::Evict => (TaskKind::Evict, 0, Work::Evict),
        Slot::EvictOutput(index) => {
            let OutputRecord { path, uri, .. } = record.outputs.get(index as usize)?.clone();
            (TaskKind::Evict, index + 1, Work::EvictOutput { path, uri })
        }
        _ => (TaskKind::Remove, 0, Work::RemoveView),
    };
    // A copy outlives its attempt, and a later one may get its index.
    let (attempt, index) = copy.map_or((record.attempt, index), |copy| (u32::MAX - copy.tries, copy.serial));
    let task = task_id(&record.key, attempt, kind, index, record.round);
    Some(Action::Run { task, view: record.view_name(), uid: record.seen.uid, gid: record.seen.gid, work })
}

/// Returns the object key prefix of an output. With `conflict=version` it includes the attempt number; the mover adds
/// the job id if another job has already used that prefix.
#[must_use]
pub fn export_prefix(prefix: &str, conflict: Conflict, attempt: u32) -> String {
    if conflict != Conflict::Version {
        return prefix.to_owned();
    }
    let slash = if prefix.is_empty() || prefix.ends_with('/') { "/" } else { "" };
    format!("{}.attempt-{attempt}{slash}", prefix.trim_end_matches('/'))
}

fn files_of(record: &Record, output: &OutputRecord, policy: &Policy) -> OutputFiles {
    let path =
        if output.scratch.is_empty() { output.path.clone() } else { format!("{}/{}", output.scratch, output.path) };
    let path = path.trim_end_matches('/').to_owned();
    let workspace = record.workspace_named(&output.scratch).and_then(|used| used.path.as_ref()?.rsplit_once('/'));
    let workspaces = workspace.map(|(above, _)| above.to_owned());
    // The path that the job itself used: its symlinks do not change when the view is moved aside.
    let top = workspaces.clone().unwrap_or_else(|| format!("/job/{}", record.key.job));
    let mount = policy.mount.trim_end_matches('/');
    let alias = |line: &OutputRecord| {
        (format!("{mount}{}/", record.fixed_scratch(line)), format!("{mount}/job/{}/{}/", record.key.job, line.scratch))
    };
    let (view_path, aliases) = (format!("{mount}{top}"), record.checkpoints().map(|(line, _)| alias(line)).collect());
    OutputFiles {
        workspaces,
        view_path,
        path,
        aliases,
        include: output.include.clone(),
        exclude: output.exclude.clone(),
    }
}

fn export(record: &Record, index: u32, policy: &Policy) -> Option<Work> {
    let output = record.outputs.get(index as usize)?;
    if output.is_drop_box_check() {
        return Some(Work::CheckDropBox { shown: format!("{}/{}", record.view_path(&policy.mount), Output::DROP_BOX) });
    }
    let job = record.key.job;
    let is_overtaken = output.copy.as_ref().is_some_and(|copy| copy.is_overtaken);
    // An export may replace the objects of an earlier one with its id.
    let id = match output.copy.as_ref().map(|copy| copy.line) {
        Some(_) if output.checkpoint.is_some() => format!("{} checkpoint {}", record.key, output.serial()),
        Some(_) if is_overtaken => format!("{} old copy {}", record.key, output.serial()),
        Some(None) => {
            let first = record.outputs.iter().filter(|it| it.has_place_of(output)).min_by_key(|it| it.serial());
            format!("{} copy {}", record.key, first?.uri)
        }
        line => format!("{} out {}", record.key, line.flatten().unwrap_or(index)),
    };
    // A program that has succeeded may have added results since its last marker.
    let (marker, last_of) = match record.rest(output) {
        Some(rest) if matches!(rest.occasion, Occasion::Success | Occasion::Ended) => {
            let marker = rest.marker.clone().filter(|_| rest.occasion == Occasion::Ended);
            // A generation that the job has asked for may still be in flight, and is not its last.
            let is_last = output.copy.as_ref().is_none_or(|copy| copy.token.is_empty());
            (marker, record.restore(output).filter(|_| is_last).map(|of| Restore { rest, ..of }))
        }
        rest => (rest.and_then(|rest| rest.marker), None),
    };
    let meets_copy =
        record.outputs.iter().any(|it| it.copy.is_some() && super::datasets::overlap(&it.uri, &output.uri));
    // By this the mover knows that a file which may be cut must not replace its copy, or an earlier job's result.
    let replaces = meets_copy || output.conflict == Conflict::Overwrite;
    let has_failed = replaces && output.copy.is_none() && record.stage_out.failed_round == Some(record.round);
    let outcome = if has_failed { ", unsuccessful" } else { "" };
    // A generation may come from several jobs.
    let inputs = if output.checkpoint.is_none() { record.versions_label() } else { String::new() };
    Some(Work::Export(Box::new(Export {
        files: files_of(record, output, policy),
        clone: output.copy.as_ref().map(|copy| copy.serial),
        uri: output.uri.clone(),
        conflict: if is_overtaken { Conflict::Fail } else { output.conflict },
        attempt: record.attempt,
        marker: marker.unwrap_or_else(|| output.marker.clone()),
        label: format!("{}/{job} attempt {}{inputs}{outcome}", record.key.cluster, record.attempt),
        id,
        tag: format!("job-{job}"),
        meets_copy,
        keep: output.checkpoint.as_ref().map(|it| it.keep),
        last_of,
    })))
}
