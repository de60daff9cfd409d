//! Carries out an operation by running `forebay --json`, so that the API and the command line cannot differ.
//!
//! No shell is involved. Flags are passed as `--name=value` and operands after `--`, so a value is never read as a flag.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use axum::http::StatusCode;
use serde_json::Value;
use tempfile::NamedTempFile;

use super::input::Input;
use super::problem::Problem;
use super::route::Kind;

/// How to run the command line against this daemon's cluster.
#[derive(Clone, Debug)]
pub struct Program {
    /// The `forebay` program.
    pub path: PathBuf,
    /// The flags that name the cluster.
    pub flags: Vec<OsString>,
    /// The key file, if it is not the default.
    pub key: Option<PathBuf>,
}

/// A command that is ready to run.
pub struct Invocation {
    arguments: Vec<String>,
    /// The command for the event log, without secrets.
    pub description: String,
    /// Whether exit code 1 with a result means that the command ran and found problems.
    reports_findings: bool,
    /// The contents of file fields. They are deleted when this value is dropped.
    _files: Vec<NamedTempFile>,
}

impl Invocation {
    /// Builds the command from a route's words, the parameters in its path and its fields. Files are written to `dir`.
    pub fn new(words: &str, mut operands: Vec<String>, input: Input, dir: &Path) -> Result<Self, Problem> {
        if operands.iter().any(|operand| operand.contains('\0')) {
            return Err(Problem::invalid("the path contains NUL"));
        }
        let mut arguments: Vec<String> = words.split(' ').map(str::to_owned).collect();
        let (mut shown, mut files) = (String::new(), Vec::new());
        for (field, values) in input.0 {
            let flag = format!("--{}", field.name.replace('_', "-"));
            if field.is_operand {
                operands.extend(values);
                continue;
            }
            if field.kind == Kind::Switch {
                shown += &format!(" {flag}");
                arguments.push(flag.clone());
            }
            for value in values {
                if field.kind == Kind::File {
                    let file = private_file(dir, &value).map_err(|error| {
                        Problem::internal(format!("cannot write to the state directory {}: {error}", dir.display()))
                    })?;
                    shown += &format!(" {flag}=(hidden)");
                    arguments.push(format!("{flag}={}", file.path().display()));
                    files.push(file);
                } else {
                    shown += &format!(" {flag}={}", show(&value));
                    arguments.push(format!("{flag}={value}"));
                }
            }
        }
        let named = operands.iter().fold(words.to_owned(), |text, operand| text + " " + &show(operand));
        arguments.push("--".to_owned());
        arguments.extend(operands);
        let reports_findings = words.starts_with("fsck") || words.starts_with("scrub") || words.ends_with("ok-to-stop");
        Ok(Self { arguments, description: named + &shown, reports_findings, _files: files })
    }

    /// Runs the command for `actor` and returns its result. Dropping the future kills the command.
    pub async fn run(&self, program: &Program, actor: &str) -> Result<Value, Problem> {
        let mut command = tokio::process::Command::new(&program.path);
        if let Some(key) = &program.key {
            command.arg("--key").arg(key);
        }
        command.args(&program.flags).arg("--json").args(&self.arguments);
        command.env("FOREBAY_LOG", "off").env("FOREBAY_ACTOR", actor).stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await;
        let output = output.map_err(|error| Problem::internal(format!("cannot run the forebay program: {error}")))?;
        outcome(output.status.code(), &output.stdout, &output.stderr, self.reports_findings)
    }
}

fn private_file(dir: &Path, contents: &str) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(dir)?;
    file.write_all(contents.as_bytes())?;
    Ok(file)
}

/// Formats a value for the event log. A URL that could contain a password or a signature is hidden.
fn show(value: &str) -> String {
    if value.contains("://") && value.contains(['@', '?']) {
        "(hidden)".to_owned()
    } else if !value.is_empty() && value.chars().all(|c| c.is_ascii_alphanumeric() || "/:._-%".contains(c)) {
        value.to_owned()
    } else {
        format!("{value:?}")
    }
}

/// Turns a command's exit code and output into a reply.
fn outcome(code: Option<i32>, stdout: &[u8], stderr: &[u8], reports_findings: bool) -> Result<Value, Problem> {
    let printed = serde_json::from_slice::<Value>(stdout).ok();
    let said = printed.as_ref().and_then(message);
    let refusal = printed.as_ref().and_then(|value| value["code"].as_str());
    let is_unknown = matches!(refusal, Some("E-NAME-UNKNOWN" | "E-JOB-UNKNOWN" | "E-DATASET-UNKNOWN"));
    let is_denied = matches!(refusal, Some("E-ACCESS-DENIED" | "E-CALL-ROOT"));
    match (code, printed) {
        (Some(0), Some(value)) => return Ok(value),
        (Some(1), Some(value)) if reports_findings && said.is_none() => return Ok(value),
        _ => {}
    }
    let text = |bytes: &[u8]| Some(String::from_utf8_lossy(bytes).trim().to_owned()).filter(|text| !text.is_empty());
    let last_line = text(stderr).and_then(|text| serde_json::from_str::<Value>(text.lines().last()?).ok());
    let error = said.or_else(|| message(&last_line?)).or_else(|| text(stderr)).or_else(|| text(stdout));
    let status = match code {
        Some(2) if is_denied => StatusCode::FORBIDDEN,
        Some(2) if is_unknown => StatusCode::NOT_FOUND,
        Some(2) => StatusCode::BAD_REQUEST,
        Some(3) => StatusCode::UNPROCESSABLE_ENTITY,
        Some(4) => StatusCode::INSUFFICIENT_STORAGE,
        Some(5 | 6 | 9) => StatusCode::BAD_GATEWAY,
        Some(7) => StatusCode::GATEWAY_TIMEOUT,
        Some(8) => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let error = error.unwrap_or_else(|| "the operation ended without a result".to_owned());
    Err(Problem { exit_code: code, ..Problem::new(status, error) })
}

/// Returns the message of an error, or of a refusal by the stager, that a command printed as JSON.
fn message(value: &Value) -> Option<String> {
    let places = [&value["error"]["message"], &value["error"], &value["message"], &value["text"]];
    places.into_iter().find_map(Value::as_str).map(str::to_owned)
}

#[cfg(test)]
#[path = "command_tests.rs"]
mod tests;
