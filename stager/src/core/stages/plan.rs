//! Builds a new record from a script's directives.

use std::collections::BTreeSet;

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_directive::{Directives, Gate, Notify, Ready, Scratch, Substitutions, Version, mark};

use crate::core::datasets::below;
use crate::core::effect::ScratchDir;
use crate::core::ids::{JobKey, Millis};
use crate::core::options::JobOptions;
use crate::core::policy::Policy;
use crate::core::record::{
    HoldRecord, InputRecord, OutputRecord, Record, Stage, StageInRecord, StageOutRecord, UpstreamRecord,
};
use crate::core::slurm::slurm_job::SlurmJob;
use crate::core::stages::checkpoints::CheckpointRecord;

/// The start of Forebay's part of an admin comment, which marks a job as a Forebay job.
pub const MARK: &str = mark::COMMENT_PREFIX;

/// Returns Forebay's part of the job's admin comment; empty if there is none.
fn own_comment(job: &SlurmJob) -> &str {
    mark::split_comment(&job.admin_comment).map_or("", |(_, ours, _)| ours)
}

/// Returns the job's `--forebay=` option text, which its admin comment carries.
#[must_use]
pub fn option_text(job: &SlurmJob) -> &str {
    own_comment(job).strip_prefix(mark::COMMENT_REQUEST).unwrap_or_default().trim()
}

/// Whether the job was marked as a Forebay job at submission.
#[must_use]
pub fn is_marked(job: &SlurmJob) -> bool {
    !own_comment(job).is_empty()
}

/// Whether the job has no directives, and has a record only because it depends on a job that has.
pub(in crate::core) fn is_plain_dependant(job: &SlurmJob) -> bool {
    own_comment(job).starts_with(mark::COMMENT_AFTER) || !is_marked(job)
}

/// Returns the part of the job's admin comment that lists its parents.
fn after_comment(job: &SlurmJob) -> &str {
    let mut parts = job.admin_comment.split(mark::COMMENT_SEPARATOR);
    parts.find_map(|part| Some(part.split_once(mark::COMMENT_AFTER)?.1)).unwrap_or_default()
}

/// Creates a problem that the user has to fix.
#[must_use]
pub fn user_problem(code: &str, text: impl Into<String>, remedy: impl Into<String>) -> Problem {
    let (text, remedy) = (text.into(), remedy.into());
    Problem { code: code.into(), class: FaultClass::User, text, remedy, line: 0, column: 0 }
}

/// Parses the job's directives; `None` if it has none.
pub fn read_directives(script: &str, option: &str) -> Result<Option<Directives>, Problem> {
    match Directives::parse(script, option) {
        Ok(_) if !forebay_directive::has_statements(script, option) => Ok(None),
        Ok(directives) => Ok(Some(directives)),
        Err(error) => Err(Problem {
            code: error.code.to_string(),
            class: FaultClass::User,
            text: error.text,
            remedy: error.remedy,
            line: error.line,
            column: error.column,
        }),
    }
}

/// Returns the values of the `%` substitutions for the job.
#[must_use]
pub fn substitutions(job: &SlurmJob) -> Substitutions {
    Substitutions {
        job: job.job,
        array_job: job.array_job,
        array_task: job.array_task,
        user: if job.user.is_empty() { job.uid.to_string() } else { job.user.clone() },
        job_name: job.name.clone(),
        work_dir: job.work_dir.clone(),
    }
}

pub(in crate::core) fn inputs(
    directives: &Directives,
    with: &Substitutions,
    lazy: bool,
) -> Result<Vec<InputRecord>, Problem> {
    let one = |input: &forebay_directive::Input| {
        let place = input.source.resolve(with).map_err(expand_problem)?;
        Ok(InputRecord {
            name: input.name.clone(),
            uri: place.to_string(),
            include: input.include.clone(),
            exclude: input.exclude.clone(),
            wait_hot: !lazy && input.ready != Ready::Nothing && !input.source.is_snapshot(),
            ready_percent: if let Ready::Percent(percent) = input.ready { Some(percent) } else { None },
            cow: input.is_writable,
            follows: input.version == Version::Latest,
            wanted: if let Version::Id(id) = &input.version { Some(id.clone()) } else { None },
            ..InputRecord::default()
        })
    };
    directives.inputs.iter().map(one).collect()
}

/// Returns the problem of a path that is not in the filesystem. `code` starts with `E-IN` or `E-OUT`.
#[must_use]
pub fn outside_problem(code: &str, path: &str, mount: &str) -> Problem {
    let remedy = "name a path below that, or a URL such as file:///dir/";
    user_problem(code, format!("{path} is not in the filesystem at {mount}"), remedy)
}

fn outputs(directives: &Directives, with: &Substitutions, mount: &str) -> Result<Vec<OutputRecord>, Problem> {
    let one = |output: &forebay_directive::Output| {
        let path = output.path.resolve(with).map_err(expand_problem)?;
        if output.path.scratch().is_empty() && below(mount, &path).is_none() {
            return Err(outside_problem("E-OUT-PATH", &path, mount));
        }
        let uri = output.destination.resolve(with).map_err(expand_problem)?.to_string();
        Ok(OutputRecord {
            conflict: output.conflict,
            required: output.required == forebay_directive::Commit::Required,
            marker: output.marker.clone(),
            include: output.include.clone(),
            exclude: output.exclude.clone(),
            redirected_from: None,
            checkpoint: output
                .checkpoint
                .as_ref()
                .map(|line| CheckpointRecord::of(line, with))
                .transpose()
                .map_err(expand_problem)?,
            every_ms: output.every_s.map(|seconds| seconds.saturating_mul(1000)),
            evicted: output.evicts.then_some(false),
            ..OutputRecord::new(Scratch::directory(output.path.scratch()), path, uri, output.when)
        })
    };
    directives.outputs.iter().map(one).collect()
}

fn expand_problem(error: forebay_directive::ExpandError) -> Problem {
    user_problem("E-DIR-VALUE", error.to_string(), "scancel the job, correct the directive and submit again")
}

/// Creates the record of a job from its directives. If they are invalid, the record is blocked with the reason.
#[must_use]
pub fn new_record(
    key: JobKey,
    job: SlurmJob,
    (script, read): (&str, Result<Directives, Problem>),
    now: Millis,
    policy: &Policy,
) -> Record {
    let (directives, mut blocked) = match read {
        Ok(directives) => (directives, None),
        Err(problem) => (Directives::default(), Some(problem)),
    };
    let mut options = JobOptions::of(&directives, &job, script);
    options.burst_buffer &= policy.burst_buffer;
    let remedy = "it needs sbatch, and a site that has set up Slurm's burst buffer plugin for Forebay";
    let no_gate = || user_problem("W-GATE-BB", "gate=bb is not available, so the job was held instead", remedy);
    let mut warnings = Vec::from_iter((directives.options.burst_buffer && !options.burst_buffer).then(no_gate));
    let ok_parents = after_comment(&job).split(' ').map_while(|id| id.parse().ok()).collect::<BTreeSet<u32>>();
    let gate = match directives.options.gate {
        Gate::Auto if policy.lazy_by_default => Gate::Lazy,
        Gate::Auto => Gate::Hold,
        gate => gate,
    };
    let with = substitutions(&job);
    warnings.extend(super::checkpoints::shared_by_array(&directives, &with));
    let both = inputs(&directives, &with, gate == Gate::Lazy)
        .and_then(|i| Ok((i, outputs(&directives, &with, &policy.mount)?)));
    let (inputs, outputs) = both.unwrap_or_else(|problem| {
        blocked = Some(problem);
        (Vec::new(), Vec::new())
    });
    let kept = directives.scratch.iter().filter_map(|scratch| scratch.keep_s).max();
    let stage = if blocked.is_some() { Stage::New } else { Stage::Resolving };
    // A hold that the user placed is left for the user to release.
    let is_users =
        own_comment(&job) == mark::COMMENT_USER_HOLD || after_comment(&job).contains(mark::COMMENT_AFTER_HELD);
    let held = job.held && is_marked(&job) && !is_users;
    let mut record = Record {
        key,
        generation: 1,
        round: 0,
        attempt: job.restart,
        next_attempt: None,
        stage,
        since_ms: now,
        history: Vec::new(),
        missing_since_ms: None,
        stage_in: StageInRecord {
            gate,
            on_error: directives.options.on_error,
            wait_ms: directives.options.wait_s.map_or(policy.hold_max_ms, |s| s.saturating_mul(1000)),
            wait_since_ms: now,
            restage: false,
            withdrawn: false,
            cancelled_for: None,
            is_outdated: false,
            restages: 0,
        },
        comments: policy.comments && directives.options.notify == Notify::Comment,
        scratch: directives
            .scratch
            .iter()
            .map(|scratch| ScratchDir {
                name: Scratch::directory(&scratch.name),
                capacity_bytes: scratch.capacity_bytes,
            })
            .collect(),
        inputs,
        outputs,
        upstream: UpstreamRecord { parents: ok_parents.clone(), ok_parents, ..Default::default() },
        space: Default::default(),
        view: Default::default(),
        hold: HoldRecord { held, ..Default::default() },
        run: Default::default(),
        stage_out: StageOutRecord {
            keep_s: kept.unwrap_or(Scratch::DEFAULT_KEEP_S),
            keep_claimed: kept.is_some(),
            ..Default::default()
        },
        blocked,
        retries: Vec::new(),
        comment: (job.admin_comment.clone(), 0),
        attach: String::new(),
        user: Default::default(),
        options,
        warnings,
        seen: job,
    };
    for index in 0..record.outputs.len() {
        let patterns = record.tmpdir_patterns(&record.outputs[index]);
        record.outputs[index].exclude.extend(patterns);
    }
    record.history.push((now, record.phase()));
    record
}
