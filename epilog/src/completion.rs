//! The job completion hook on the controller (`JobCompType=jobcomp/script`): records how a job ended.
//!
//! Slurm forgets an ended job after `MinJobAge`, so a stager that was stopped for longer reads the ending here. A node's
//! Epilog cannot provide it: Slurm gives it the exit code 0 for a job that was cancelled or ran out of time.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// Whether slurmctld has run this program as the completion hook, and not slurmd as Epilog.
pub fn is_requested(var: impl Fn(&str) -> Option<String>) -> bool {
    var("JOBSTATE").is_some() && var("SLURM_JOB_ID").is_none()
}

/// Appends the ending that `var` describes to the job's file in `dir`. A job without a file is not a Forebay job.
pub fn record(dir: &Path, var: impl Fn(&str) -> Option<String>) -> io::Result<()> {
    let number = |name: &str| {
        let value = var(name).and_then(|text| text.parse::<u64>().ok());
        value
            .ok_or_else(|| io::Error::other(format!("{name} is not a number: is this run by slurmctld as JobCompLoc?")))
    };
    let (job, submit_s, uid) = (number("JOBID")?, number("SUBMIT")?, number("UID")?);
    let (state, nodes) = (var("JOBSTATE").unwrap_or_default(), var("NODES").unwrap_or_default());
    let mut file = match OpenOptions::new().append(true).open(dir.join(job.to_string())) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    file.write_all(format!("{job}|{submit_s}|{uid}|{state}|{nodes}\n").as_bytes())?;
    file.sync_data()
}
