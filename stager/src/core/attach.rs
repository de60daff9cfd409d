//! `attach.json`: the data a node's client daemon needs to attach a job, including the job's environment variables.

use std::collections::BTreeMap;

use forebay_control::stager::JobPhase;
use forebay_control::view::ControlFile;
use forebay_directive::{Scratch, env_name, mark};
use forebay_program::console::printable;
use serde::{Deserialize, Serialize};

use crate::core::effect::Slot;
use crate::core::ids::Millis;
use crate::core::policy::Policy;
use crate::core::reconciler::Reconciler;
use crate::core::record::{InputRecord, OutputRecord, Record, Stage};
use crate::fs::CLONED_INPUTS;

/// A phase that no job is waiting to see reaches the control files only after it has lasted this long.
const PASSING_MS: Millis = 1_000;

/// Content of `/job/<job>/.forebay/attach.json`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AttachDocument {
    /// The attempt that this document describes.
    pub restart: u32,
    /// The job's user.
    pub uid: u32,
    /// Whether nodes may attach the attempt.
    pub ready: bool,
    /// The job's phase until it is ready; then `READY`, and `DONE` once the attempt has ended.
    pub phase: JobPhase,
    /// Environment variables for the job's tasks. Contains no secrets.
    pub env: BTreeMap<String, String>,
    /// Absolute path of the view on a node.
    pub view: String,
    /// Subdirectory of `nodes` (next to this document) in which nodes create their attach and detach marks.
    pub marks: String,
    /// The names of the inputs that are directories.
    #[serde(default)]
    pub directories: Vec<String>,
    /// The names of the inputs that use the read-only dataset mount, where an open needs no request and `chmod` fails.
    #[serde(default)]
    pub read_only: Vec<String>,
    /// Where nodes mark the files of writers that die: paths below the view, or from the root for a workspace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmarked_checkpoints: Vec<String>,
}

impl Record {
    /// Returns the directory of `$FOREBAY_WORK`.
    fn work(&self) -> Option<&str> {
        let work = self.scratch.iter().find(|scratch| scratch.name == Scratch::DEFAULT_NAME).or(self.scratch.first());
        work.map(|work| work.name.as_str())
    }

    /// Returns the patterns that keep the nodes' `TMPDIR` out of an output.
    pub(super) fn tmpdir_patterns(&self, output: &OutputRecord) -> Vec<String> {
        let has_tmpdir = self.options.tmpdir && output.path.is_empty() && self.work() == Some(&output.scratch);
        Vec::from_iter(has_tmpdir.then(|| format!("{}/", mark::TMPDIR_NAME)))
    }

    fn input_names(&self, wanted: impl Fn(&InputRecord) -> bool) -> Vec<String> {
        self.inputs
            .iter()
            .filter(|it| wanted(it) && !it.is_added && !it.is_path())
            .map(|input| input.name.clone())
            .collect()
    }
}

/// Returns the `FOREBAY_*` environment variables of a job.
pub fn environment(record: &Record, policy: &Policy) -> BTreeMap<String, String> {
    let view = record.view_path(&policy.mount);
    let mut env = BTreeMap::new();
    let mut set = |name: String, value: String| env.insert(name, value);
    set("FOREBAY_JOB".into(), format!("{}/{}", record.key.cluster, record.key.job));
    set("FOREBAY_ATTEMPT".into(), record.attempt.to_string());
    set("FOREBAY_STATUS".into(), format!("{view}/.forebay/{}", ControlFile::Status.name()));
    set("FOREBAY_OUT".into(), format!("{view}/out"));
    for scratch in &record.scratch {
        set(format!("FOREBAY_SCRATCH_{}", env_name(&scratch.name)), format!("{view}/{}", scratch.name));
    }
    if let Some(work) = record.work() {
        set("FOREBAY_WORK".into(), format!("{view}/{work}"));
    }
    if let Some((line, checkpoint)) = record.checkpoints().next() {
        let mut scratch = format!("{view}/{}", line.scratch);
        // A restore of the previous release has not made that directory.
        if checkpoint.had.is_some() {
            let fixed = format!("{}{}", policy.mount.trim_end_matches('/'), record.fixed_scratch(line));
            let [from, at] = mark::CHECKPOINT_MOUNT_VARIABLES;
            set(from.into(), std::mem::replace(&mut scratch, fixed.clone()));
            set(at.into(), fixed);
        }
        set("FOREBAY_CHECKPOINT".into(), format!("{scratch}/{}", line.path.trim_end_matches('/')));
        set("FOREBAY_GENERATION".into(), checkpoint.restored.unwrap_or(0).to_string());
    }
    let mut read_only = Vec::new();
    for workspace in &record.options.workspaces {
        let (name, path) = (format!("FOREBAY_WS_{}", env_name(&workspace.name)), workspace.path.as_deref());
        read_only.extend(workspace.read_only.then(|| name.clone()));
        set(name, format!("{}{}", policy.mount.trim_end_matches('/'), path.unwrap_or_default()));
    }
    let warnings = record.all_warnings().chain(record.inputs.iter().filter_map(|input| input.skipped.clone()));
    let warnings: Vec<String> =
        warnings.map(|it| printable(&format!("{}; {} ({})", it.text, it.remedy, it.code))).collect();
    let flag = |is_set: bool| if is_set { "1" } else { "" }.to_owned();
    for (name, value) in [
        (mark::READ_ONLY_VARIABLE, read_only.join(" ")),
        (mark::LINK_MOUNTS_VARIABLE, record.link_mounts(&policy.mount)),
        (mark::WARNINGS_VARIABLE, warnings.join("\n")),
        (mark::TMPDIR_VARIABLE, flag(record.options.tmpdir)),
        (mark::CHDIR_VARIABLE, flag(record.options.chdir)),
        (mark::WARM_VARIABLE, flag(record.options.warm)),
    ] {
        if !value.is_empty() {
            set(name.into(), value);
        }
    }
    for input in record.inputs.iter().filter(|input| input.skipped.is_none() && !input.is_added && !input.is_workspace)
    {
        let name = format!("FOREBAY_IN_{}", env_name(&input.name));
        let (files, bytes) = input.imported.unwrap_or_default();
        let snapshot = input.probed_snapshot();
        let is_hot = input.hot && snapshot.is_none_or(|found| found.cold_bytes == 0);
        set(format!("{name}_VERSION"), input.version().unwrap_or_default());
        set(format!("{name}_FILES"), files.to_string());
        set(format!("{name}_BYTES"), bytes.to_string());
        set(format!("{name}_READY"), if is_hot { "1" } else { "0" }.into());
        let file = input.probed.as_ref().and_then(|probed| probed.file.as_ref()).map(|file| format!("/{file}"));
        match input.cow {
            _ if input.is_path() => set(name, input.uri.clone()),
            true => set(name, format!("{view}/{CLONED_INPUTS}/{}{}", input.name, file.unwrap_or_default())),
            false => set(name, format!("{view}/in/{}", input.name)),
        };
    }
    if record.run.resumed {
        set("FOREBAY_RESUMED".into(), "1".into());
    }
    env
}

/// Returns the JSON that `attach.json` should contain now.
pub fn document(record: &Record, policy: &Policy) -> String {
    let document = AttachDocument {
        restart: record.attempt,
        uid: record.seen.uid,
        ready: record.attachable(),
        phase: match record.stage {
            Stage::Bound | Stage::Running => JobPhase::Ready,
            Stage::Flushing | Stage::Sealed | Stage::Outgoing => JobPhase::Done,
            _ => record.phase(),
        },
        env: environment(record, policy),
        view: record.view_path(&policy.mount),
        marks: record.marks(),
        unmarked_checkpoints: record.outputs.iter().filter_map(|line| watched_path(record, line)).collect(),
        directories: record.input_names(|input| input.probed.as_ref().is_some_and(|probed| probed.file.is_none())),
        read_only: record.input_names(|input| record.options.refuses_chmod && !input.cow),
    };
    serde_json::to_string(&document).unwrap_or_default()
}

/// The directory in which only the node can tell that a save of this line was cut off.
fn watched_path(record: &Record, line: &OutputRecord) -> Option<String> {
    let workspace = record.workspace_named(&line.scratch).and_then(|used| used.path.clone());
    let top = workspace.unwrap_or_else(|| line.scratch.clone());
    match &line.checkpoint {
        Some(_) => line.copy.is_none().then(|| format!("{top}/{}", line.path)),
        // An output may be one file, or link to others.
        None => line.every_ms.map(|_| top),
    }
}

impl Reconciler<'_> {
    /// Whether the `attach.json` that nodes see is up to date.
    pub(super) fn attach_is_written(&self) -> bool {
        self.record.options.is_plain || self.record.attach == document(self.record, self.policy)
    }

    /// Rewrites the control files that have changed, unless the view is missing or is being moved or removed.
    pub(super) fn control_files(&mut self) {
        let leaving = matches!(self.record.stage, Stage::Cancelling | Stage::Closed);
        let removing = self.record.stage_out.remove_at_ms.is_some_and(|at| at <= self.now);
        let moves = self.record.view.aside || self.live.runs(&self.record.key, Slot::Aside);
        if !self.record.view.exists || leaving || removing || moves {
            return;
        }
        let lasts_at = self.record.since_ms.saturating_add(PASSING_MS);
        let is_passing = self.now < lasts_at
            && matches!(
                self.record.phase(),
                JobPhase::Staging
                    | JobPhase::Bound
                    | JobPhase::Running
                    | JobPhase::Flushing
                    | JobPhase::Sealed
                    | JobPhase::Outgoing
            );
        // Nodes cannot attach a job that has no attach.json yet.
        let can_wait = is_passing && self.record.stage == Stage::Staging && self.record.attach.is_empty();
        if !self.attach_is_written() && !can_wait {
            let slot = Slot::Control(ControlFile::Attach);
            let running = self.live.runs(&self.record.key, slot);
            self.want(slot);
            if !running && self.live.runs(&self.record.key, slot) {
                self.note_attach_requested();
            }
        }
        if is_passing {
            return self.wake_at(lasts_at);
        }
        let current = (self.record.phase(), self.record.attempt);
        // A write in flight carries the older phase. Its reply drives the record again, which writes the new one.
        let writing = self.live.runs(&self.record.key, Slot::Control(ControlFile::Status));
        if !writing && self.live.status_for.get(&self.record.key) != Some(&current) {
            self.live.status_for.insert(self.record.key.clone(), current);
            self.want(Slot::Control(ControlFile::Status));
            if self.record.stage == Stage::Done {
                self.want(Slot::Control(ControlFile::Report));
            }
        }
    }
}
