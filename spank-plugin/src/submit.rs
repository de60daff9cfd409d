//! Checks `--forebay=` in `sbatch`, `salloc` and `srun` before a job is created: refuses invalid directives, combines
//! repeated options, and warns about those that cannot take effect.

use forebay_directive::mark::{OPTION_VARIABLE, OUTER_WORK_VARIABLE};
use forebay_directive::{Directives, join_options};

use crate::dispatch::Refused;
use crate::host::{Context, Host};
use crate::options::{PluginArgs, Specs};
use crate::{bypass, start};

/// The prefix of all Forebay environment variables.
pub const OUR_ENV: &str = "FOREBAY_";

/// The start of the variables in which Slurm passes a job's Forebay options on to the commands that it runs.
const INHERITED_OPTIONS: &str = "SLURM_SPANK__SLURM_SPANK_OPTION_forebay_";

/// Keeps a job that is submitted from within another from taking over that job's options, before Slurm reads them.
pub fn forget_outer_job(host: &mut dyn Host, args: &PluginArgs) {
    if host.own_env("SLURM_JOB_ID").is_none() {
        return;
    }
    if host.own_env(&format!("{INHERITED_OPTIONS}forebay_bypass")).is_some() {
        bypass::forget(host, args);
    }
    host.forget_own_env(INHERITED_OPTIONS, "");
    let work = host.own_env(start::WORK);
    if host.own_env("TMPDIR").zip(work).is_some_and(|(tmpdir, work)| std::path::Path::new(&tmpdir).starts_with(work)) {
        host.set_own_env("TMPDIR", None);
    }
}

/// Checks the text of `--forebay=`, and clears inherited Forebay variables. A job submitted from within another job
/// must not inherit them: they would point at the outer job's data, or claim directives that the new job lacks.
pub fn check(host: &mut dyn Host, specs: &Specs) -> Result<(), Refused> {
    if host.context() == Context::Allocator {
        let outer_work = host.own_env(start::WORK);
        host.forget_own_env(OUR_ENV, bypass::SWITCH);
        // Only the controller learns where the new job starts, so `job_submit.lua` warns if that is in there.
        if let Some(work) = outer_work.filter(|work| std::env::current_dir().is_ok_and(|dir| dir.starts_with(work))) {
            host.set_own_env(OUTER_WORK_VARIABLE, Some(&work));
        }
    }
    // In a step of a job that was submitted with the option, Slurm first passes that job's value from the environment.
    let inherited = host.own_env(&format!("SLURM_SPANK_{OPTION_VARIABLE}"));
    let (first, later) = specs.values.split_at(specs.first_component.unwrap_or(specs.values.len()));
    let is_new = |value: &String| Some(value) != inherited.as_ref();
    let typed: Vec<String> = first.iter().filter(|value| is_new(value)).cloned().collect();
    if specs.first_component.is_some() {
        let Some(spec) = later.iter().rfind(|value| is_new(value) && !first.contains(value)) else { return Ok(()) };
        validate(host, spec)?;
        warn(host, "--forebay is ignored in this component of the job; give it in the first component");
        return Ok(());
    }
    match first {
        [] => return Ok(()),
        [.., last] if typed.len() > 1 && is_new(last) => combine(host, &typed, last)?,
        [.., last] => validate(host, last)?,
    }
    let outer_job = host.own_env("SLURM_JOB_ID").filter(|_| host.context() == Context::Local);
    if let Some(job) = outer_job.filter(|_| !typed.is_empty()) {
        let remedy = "give it to sbatch or salloc, or write #FOREBAY lines";
        warn(host, &format!("--forebay is ignored because this is a step of job {job}, which has started; {remedy}"));
    }
    Ok(())
}

/// Submits all values of a repeated option. If they conflict, the last one overrides the others, as is usual in Slurm.
fn combine(host: &mut dyn Host, values: &[String], last: &str) -> Result<(), Refused> {
    let cause = match join_options(values) {
        Ok(joined) => {
            validate(host, &joined)?;
            let Err(code) = host.set_submit_env(OPTION_VARIABLE, &joined) else { return Ok(()) };
            format!("Slurm refused the combined value (error {code})")
        }
        Err(error) => error.text,
    };
    validate(host, last)?;
    let remedy = "give all directives in one --forebay, separated by ';'";
    warn(host, &format!("only the last --forebay is used, because the values do not combine: {cause}; {remedy}"));
    Ok(())
}

fn warn(host: &mut dyn Host, text: &str) {
    host.print_to_user(&format!("forebay: warning: {text} (W-DIR-IGNORED)"));
}

fn validate(host: &mut dyn Host, spec: &str) -> Result<(), Refused> {
    let problem = match Directives::parse("", spec) {
        Ok(directives) if directives.is_empty() => {
            "--forebay: column 1: the option requests nothing; write a directive as in --forebay=\"in s3://bucket/set/ as=set\""
                .to_owned()
        }
        Ok(_) => return Ok(()),
        Err(error) => error.to_string(),
    };
    host.log_error(&problem);
    Err(Refused)
}

#[cfg(test)]
#[path = "submit_tests.rs"]
mod tests;
