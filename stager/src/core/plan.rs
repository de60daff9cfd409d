//! Builds a new record from a script's directives.

use forebay_directive::{Directives, Gate, Notify, Ready, Scratch, Substitutions, mark};
use forebay_wire::node::FaultClass;
use forebay_wire::stager::Problem;

use crate::core::effect::ScratchDir;
use crate::core::ids::{JobKey, Millis};
use crate::core::policy::Policy;
use crate::core::record::{InputRecord, OutputRecord, OutputState, Record, Release, Stage};
use crate::core::slurm_job::SlurmJob;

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

/// Creates a problem that the user has to fix.
#[must_use]
pub fn user_problem(code: &str, text: impl Into<String>, remedy: impl Into<String>) -> Problem {
    let (text, remedy) = (text.into(), remedy.into());
    Problem { code: code.into(), class: FaultClass::User, text, remedy, line: 0, column: 0 }
}

/// Parses the job's directives; `None` if it has none.
pub fn read_directives(script: &str, option: &str) -> Result<Option<Directives>, Problem> {
    match Directives::from_script_and_option(script, option) {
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

fn inputs(directives: &Directives, with: &Substitutions, lazy: bool) -> Result<Vec<InputRecord>, Problem> {
    let one = |input: &forebay_directive::Input| {
        let place = input.source.resolve(with).map_err(expand_problem)?;
        Ok(InputRecord {
            name: input.name.clone(),
            uri: place.to_string(),
            include: input.include.clone(),
            exclude: input.exclude.clone(),
            wait_hot: !lazy && input.ready != Ready::Nothing && !input.source.is_snapshot(),
            ready_percent: if let Ready::Percent(percent) = input.ready { Some(percent) } else { None },
            streamed: false,
            probed: None,
            dataset: None,
            snapshot: None,
            inode: None,
            imported: None,
            hot: false,
            recalled_bytes: 0,
            dropped: false,
            skipped: None,
        })
    };
    directives.inputs.iter().map(one).collect()
}

fn outputs(directives: &Directives, with: &Substitutions) -> Result<Vec<OutputRecord>, Problem> {
    let one = |output: &forebay_directive::Output| {
        Ok(OutputRecord {
            scratch: Scratch::directory(output.path.scratch()),
            path: output.path.resolve(with).map_err(expand_problem)?,
            uri: output.destination.resolve(with).map_err(expand_problem)?.to_string(),
            when: output.when,
            conflict: output.conflict,
            required: output.required == forebay_directive::Commit::Required,
            marker: output.marker.clone(),
            include: output.path.include().to_vec(),
            exclude: output.path.exclude().to_vec(),
            left_out: Vec::new(),
            probed: None,
            state: OutputState::Waiting,
            committed: None,
            saved_bytes: 0,
            problem: None,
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
    read: Result<Directives, Problem>,
    now: Millis,
    policy: &Policy,
) -> Record {
    let (directives, mut blocked) = match read {
        Ok(directives) => (directives, None),
        Err(problem) => (Directives::default(), Some(problem)),
    };
    let gate = match directives.options.gate {
        Gate::Auto if policy.lazy_by_default => Gate::Lazy,
        Gate::Auto => Gate::Hold,
        gate => gate,
    };
    let with = substitutions(&job);
    let both = inputs(&directives, &with, gate == Gate::Lazy).and_then(|i| Ok((i, outputs(&directives, &with)?)));
    let (inputs, outputs) = both.unwrap_or_else(|problem| {
        blocked = Some(problem);
        (Vec::new(), Vec::new())
    });
    let kept = directives.scratch.iter().filter_map(|scratch| scratch.keep_s).max();
    let stage = if blocked.is_some() { Stage::New } else { Stage::Resolving };
    // A hold that the user placed is left for the user to release.
    let held = job.held && is_marked(&job) && own_comment(&job) != mark::COMMENT_USER_HOLD;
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
        gate,
        on_error: directives.options.on_error,
        wait_ms: directives.options.wait_s.map_or(policy.hold_max_ms, |s| s.saturating_mul(1000)),
        wait_since_ms: now,
        comments: policy.comments && directives.options.notify == Notify::Comment,
        scratch: directives
            .scratch
            .iter()
            .map(|scratch| ScratchDir {
                name: Scratch::directory(&scratch.name),
                capacity_bytes: scratch.capacity_bytes,
            })
            .collect(),
        keep_s: kept.unwrap_or(Scratch::DEFAULT_KEEP_S),
        keep_claimed: kept.is_some(),
        inputs,
        outputs,
        parents: Default::default(),
        follows_task: false,
        upstream_done: false,
        reserved: false,
        yielded: false,
        view: false,
        view_begun: false,
        aside: false,
        restage: false,
        drop_box_checked: false,
        held,
        hold_wanted: false,
        release: Release::Never,
        again: 0,
        withdrawn: false,
        started: false,
        resumed: false,
        nodes: Vec::new(),
        paths: Default::default(),
        nodes_read_ms: None,
        ended_ms: None,
        ending: None,
        remove_at_ms: None,
        removed: None,
        parked_ms: None,
        blocked,
        retries: Vec::new(),
        comment: (job.admin_comment.clone(), 0),
        attach: String::new(),
        user: Default::default(),
        seen: job,
    };
    record.history.push((now, record.phase()));
    record
}
