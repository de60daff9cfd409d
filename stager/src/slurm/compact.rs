//! The compact job list: `squeue` prints only the fields that staging needs, and they are parsed as they arrive.
//!
//! Slurm prints names, directories and comments as raw bytes, so any fixed separator can occur in them. Each listing
//! therefore ends its fields with a separator drawn at random, which no job can contain.

use crate::core::{SlurmJob, SlurmState};
use crate::slurm::Listing;

/// The fields of an entry, by their names for `squeue --Format`.
const FIELDS: [&str; 24] = [
    "JobID",
    "SubmitTime",
    "RestartCnt",
    "ArrayJobID",
    "ArrayTaskID",
    "HetJobID",
    "HetJobOffset",
    "State",
    "UserID",
    "GroupID",
    "BatchFlag",
    "PriorityLong",
    "NodeList",
    "Reason",
    "UserName",
    "Name",
    "WorkDir",
    "admin_comment",
    "Dependency",
    "Nice",
    "StartTime",
    "Comment",
    "Partition",
    "QOS",
];
/// Limit beyond which an oversized field is truncated. Slurm's own limits are far lower.
const FIELD_MAX_BYTES: usize = 1 << 20;
/// Maximum number of an array's pending tasks that are kept; only the first few are split off at a time.
const PENDING_TASKS_MAX: usize = 1024;

/// An incremental parser for one listing.
pub(super) struct Parser {
    separator: Vec<u8>,
    /// Output after the last complete field.
    rest: Vec<u8>,
    fields: Vec<String>,
    header_seen: bool,
    /// Lines merged into the last entry.
    lines_of_last: usize,
    listing: Listing,
}

impl Parser {
    /// A parser whose separator is made from 64 random bits.
    pub fn new(random: u64) -> Self {
        Self {
            separator: format!("|{random:016x}").into_bytes(),
            rest: Vec::new(),
            fields: Vec::new(),
            header_seen: false,
            lines_of_last: 0,
            listing: Listing::default(),
        }
    }

    /// The value for `SQUEUE_FORMAT2`. Width 0 neither pads nor cuts a field.
    pub fn format(&self) -> String {
        let separator = String::from_utf8_lossy(&self.separator);
        FIELDS.map(|field| format!("{field}:0{separator}")).join(",")
    }

    /// Parses the next piece of output.
    pub fn feed(&mut self, piece: &[u8]) -> Result<(), String> {
        let mut text = std::mem::take(&mut self.rest);
        let mut at = text.len().saturating_sub(self.separator.len());
        text.extend_from_slice(piece);
        let mut start = 0;
        while let Some(bar) = text[at..].iter().position(|byte| *byte == b'|') {
            at += bar;
            if text[at..].starts_with(&self.separator) {
                self.take_field(&text[start..at])?;
                at += self.separator.len();
                start = at;
            } else {
                at += 1;
            }
        }
        text.drain(..start);
        if text.len() > 2 * FIELD_MAX_BYTES {
            if !self.header_seen {
                return Err("no header line".into());
            }
            text.drain(FIELD_MAX_BYTES..text.len() - self.separator.len());
        }
        self.rest = text;
        Ok(())
    }

    /// Returns the list. The header proves that squeue understood the format, so that an empty list is really empty.
    pub fn finish(self) -> Result<Listing, String> {
        if !self.header_seen {
            return Err("no header line".into());
        }
        if !self.fields.is_empty() || self.rest != b"\n" {
            return Err("the last entry is incomplete".into());
        }
        Ok(self.listing)
    }

    fn take_field(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.fields.push(String::from_utf8_lossy(bytes).into_owned());
        if self.fields.len() < FIELDS.len() {
            return Ok(());
        }
        let fields = std::mem::replace(&mut self.fields, Vec::with_capacity(FIELDS.len()));
        if !std::mem::replace(&mut self.header_seen, true) {
            return Ok(());
        }
        // No user controls this field. If it is wrong, the columns are misaligned and every job would appear to be
        // gone.
        let id = fields[0].strip_prefix('\n').and_then(|id| id.parse().ok());
        let id = id.ok_or_else(|| format!("an entry starts with {:?}, not with a job id", fields[0]))?;
        match entry(id, fields) {
            Some(job) => self.add(job),
            None => self.listing.unreadable.push(id),
        }
        Ok(())
    }

    /// Adds a line. Pending array tasks that have no job record yet are printed one per line, all with the same job id.
    fn add(&mut self, job: SlurmJob) {
        let group = self.listing.jobs.last_mut().filter(|last| last.job == job.job);
        let (Some(group), Some(task)) = (group, job.array_task) else {
            self.lines_of_last = 1;
            return self.listing.jobs.push(job);
        };
        if let Some(first) = group.array_task.take() {
            group.array_pending = first.to_string();
        }
        self.lines_of_last += 1;
        if self.lines_of_last <= PENDING_TASKS_MAX {
            group.array_pending.push_str(&format!(",{task}"));
        }
    }
}

fn entry(job: u32, fields: Vec<String>) -> Option<SlurmJob> {
    let fields: [String; FIELDS.len()] = fields.try_into().ok()?;
    let [_, submit, restart, array, task, het, offset, state, uid, gid, batch, priority, texts @ ..] = fields;
    let [nodes, reason, user, name, work_dir, admin_comment, dependency, nice, start, comment, partition, qos] = texts;
    let unless_null = |text: String| if text == "(null)" { String::new() } else { text };
    let array_task: Option<u32> = task.parse().ok();
    let nodes = unless_null(nodes);
    // A job that was requeued stages out too, and has given its nodes back.
    let is_requeued = state == SlurmJob::STAGE_OUT && nodes.is_empty();
    Some(SlurmJob {
        job,
        submit_s: submit.parse().ok()?,
        restart: restart.parse().ok()?,
        array_job: array_task.and(array.parse().ok()),
        array_task,
        array_pending: String::new(),
        het_leader: het.parse().ok().filter(|_| offset != "0"),
        state: if is_requeued { SlurmState::Pending } else { SlurmState::from_word(&state)? },
        stages_out: state == SlurmJob::STAGE_OUT && !is_requeued,
        comment: SlurmJob::noted(comment.clone()),
        ends_as: None,
        uid: uid.parse().ok()?,
        gid: gid.parse().ok()?,
        user,
        name,
        work_dir: unless_null(work_dir),
        admin_comment: unless_null(admin_comment),
        batch: batch != "0",
        held: priority == "0",
        priority: priority.parse().ok().filter(|_| state == "RUNNING"),
        nodes,
        reason,
        dependency: SlurmJob::with_noted_parents(&unless_null(dependency), &comment),
        partition,
        qos: unless_null(qos),
        nice: nice.parse().unwrap_or(0),
        start_s: start.parse().ok().filter(|_| state == "PENDING"),
    })
}

#[cfg(test)]
#[path = "compact_tests.rs"]
mod tests;
