//! Parses `squeue --json`, from Slurm 22.05 (plain values) to the later formats (`{"set", "infinite", "number"}`, lists
//! of states). Unknown fields are ignored; a job without a user or a known state is listed as unreadable.
//!
//! This format costs squeue about 150 KiB of memory per job, so it is only the fallback for the compact one.

use serde::Deserialize;
use serde_json::Value;

use crate::core::{SlurmJob, SlurmState};
use crate::slurm::Listing;

/// Why the output is not a valid job list.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseError {
    /// It is not JSON.
    #[error("not JSON: {reason}")]
    Json {
        /// The position and cause of the error.
        reason: String,
    },
    /// It has no list of jobs.
    #[error("no list 'jobs'")]
    NoJobs,
    /// Slurm reports errors in it.
    #[error("errors reported: {errors}")]
    Reported {
        /// The errors as JSON.
        errors: String,
    },
    /// An entry has no job id, so any job could look as if it were gone.
    #[error("an entry has no job_id")]
    NoId,
}

#[derive(Deserialize)]
struct Document {
    #[serde(default)]
    errors: Value,
    jobs: Option<Vec<Entry>>,
}

/// One entry, reduced as soon as it is read, so that the whole list is never held as a tree.
#[derive(Deserialize)]
#[serde(from = "Value")]
struct Entry {
    id: Option<u32>,
    job: Option<SlurmJob>,
}

impl From<Value> for Entry {
    fn from(value: Value) -> Self {
        Self { id: number(value.get("job_id")).and_then(|id| u32::try_from(id).ok()), job: job(&value) }
    }
}

/// Parses a job list. Slurm copies names into it as raw bytes, which need not be UTF-8.
pub fn parse_jobs(text: &[u8]) -> Result<Listing, ParseError> {
    let document: Document =
        serde_json::from_str(&String::from_utf8_lossy(text)).map_err(|e| ParseError::Json { reason: e.to_string() })?;
    if document.errors.as_array().is_some_and(|errors| !errors.is_empty()) {
        return Err(ParseError::Reported { errors: document.errors.to_string() });
    }
    let mut listing = Listing::default();
    for entry in document.jobs.ok_or(ParseError::NoJobs)? {
        match entry.job {
            Some(job) => listing.jobs.push(job),
            None => listing.unreadable.push(entry.id.ok_or(ParseError::NoId)?),
        }
    }
    Ok(listing)
}

/// Reads a number in any of the forms that Slurm releases print.
fn number(value: Option<&Value>) -> Option<u64> {
    match value? {
        Value::Number(number) => number.as_u64(),
        Value::String(text) => text.parse().ok(),
        Value::Object(fields) if fields.get("set").is_some_and(|set| set == &Value::Bool(false)) => None,
        Value::Object(fields) => number(fields.get("number")),
        _ => None,
    }
}

fn text(value: Option<&Value>) -> String {
    value.and_then(Value::as_str).unwrap_or_default().to_owned()
}

/// Returns the state and, for a completing job, its final state. Flags such as `COMPLETING` accompany the base state.
fn state(value: Option<&Value>) -> Option<(SlurmState, Option<SlurmState>)> {
    let words: Vec<&str> = match value? {
        Value::String(word) => vec![word.as_str()],
        Value::Array(words) => words.iter().filter_map(Value::as_str).collect(),
        _ => return None,
    };
    let known: Vec<SlurmState> = words.iter().filter_map(|word| SlurmState::from_word(word)).collect();
    let flag = |state| known.contains(&state).then_some(state);
    let base = *known.first()?;
    let state = flag(SlurmState::Completing).or(flag(SlurmState::Configuring)).unwrap_or(base);
    Some((state, (state == SlurmState::Completing && base.ending().is_some()).then_some(base)))
}

fn job(value: &Value) -> Option<SlurmJob> {
    let id = |name: &str| number(value.get(name)).and_then(|n| u32::try_from(n).ok());
    let set = |name: &str| id(name).filter(|n| *n != 0);
    let array_job = set("array_job_id");
    let pending = text(value.get("array_task_string"));
    // An array of one task has only this entry.
    let only_task = pending.split('%').next().and_then(|task| task.trim_matches(['[', ']']).parse().ok());
    let offset = id("het_job_offset").unwrap_or(0);
    let (state, ends_as) = state(value.get("job_state"))?;
    let description = Some(text(value.get("state_description"))).filter(|description| !description.is_empty());
    Some(SlurmJob {
        job: id("job_id")?,
        submit_s: number(value.get("submit_time"))?,
        restart: id("restart_cnt").unwrap_or(0),
        array_job,
        array_task: array_job.and_then(|_| id("array_task_id").or(only_task)),
        array_pending: if only_task.is_some() { String::new() } else { pending },
        het_leader: set("het_job_id").filter(|_| offset != 0 && offset != u32::MAX),
        state,
        ends_as,
        uid: id("user_id")?,
        gid: id("group_id")?,
        user: text(value.get("user_name")),
        name: text(value.get("name")),
        work_dir: text(value.get("current_working_directory")),
        admin_comment: text(value.get("admin_comment")),
        comment: SlurmJob::noted(text(value.get("comment"))),
        stages_out: value.get("job_state").is_some_and(|state| state.to_string().contains(SlurmJob::STAGE_OUT)),
        batch: value.get("batch_flag").is_some_and(|flag| flag.as_bool() == Some(true) || flag.as_u64() > Some(0)),
        held: number(value.get("priority")) == Some(0),
        priority: number(value.get("priority")).filter(|_| state == SlurmState::Running),
        dependency: SlurmJob::with_noted_parents(&text(value.get("dependency")), &text(value.get("comment"))),
        partition: text(value.get("partition")),
        qos: text(value.get("qos")),
        nice: value.get("nice").and_then(Value::as_i64).unwrap_or(0),
        start_s: number(value.get("start_time")).filter(|at| *at != 0 && state == SlurmState::Pending),
        nodes: text(value.get("nodes")),
        reason: description.unwrap_or_else(|| text(value.get("state_reason"))),
    })
}

#[cfg(test)]
#[path = "parse_tests.rs"]
mod tests;
