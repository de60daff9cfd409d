//! Refuses invalid directives in `sbatch`, `salloc` and `srun`, before a job is created.

use forebay_directive::Directives;

use crate::bypass;
use crate::dispatch::Refused;
use crate::host::{Context, Host};
use crate::options::UserOptions;

/// The prefix of all Forebay environment variables.
pub const OUR_ENV: &str = "FOREBAY_";

/// Checks the text of `--forebay=`, and clears inherited Forebay variables. A job submitted from within another job
/// must not inherit them: they would point at the outer job's data, or claim directives that the new job lacks.
pub fn check(host: &mut dyn Host, chosen: &UserOptions) -> Result<(), Refused> {
    if host.context() == Context::Allocator {
        host.forget_own_env(OUR_ENV, bypass::SWITCH);
    }
    let Some(spec) = &chosen.spec else { return Ok(()) };
    let problem = match Directives::from_option(spec) {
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
