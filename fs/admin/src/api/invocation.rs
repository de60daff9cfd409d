//! Turns a request into an [`Operation`], and runs it.
//!
//! The operation's own parser reads the fields. It gets flags as `--name=value` and operands after `--`, so a value is
//! never read as a flag.
//!
//! Each operation has a thread, a runtime and a cluster handle of its own. It may therefore block, and when it ends or is
//! cancelled, no task of it is left to keep a session alive.

use std::io::Write;
use std::path::Path;

use axum::http::StatusCode;
use futures::future::LocalBoxFuture;
use serde_json::Value;
use tempfile::NamedTempFile;
use tokio::sync::oneshot;

use super::input::Input;
use super::problem::Problem;
use super::route::Kind;
use crate::operations::{Connection, ConnectionFlags, Frontend, Operation, exit};

/// The same as a main thread has, on which the command line runs operations.
const STACK_BYTES: usize = 8 << 20;

/// Parses arguments, and runs the operation that they describe.
pub type Start = fn(Vec<String>, Connection) -> LocalBoxFuture<'static, Result<Value, Problem>>;

/// The [`Start`] of an operation.
pub fn start<O: Operation + 'static>(
    arguments: Vec<String>,
    connection: Connection,
) -> LocalBoxFuture<'static, Result<Value, Problem>> {
    Box::pin(async move {
        let reply = connection.perform(&parse::<O>(arguments)?).await.map_err(|error| problem(&error))?;
        serde_json::to_value(reply).map_err(|error| Problem::internal(format!("cannot encode the reply: {error}")))
    })
}

/// The parser of an operation's arguments.
pub fn parser<O: Operation>() -> clap::Command {
    O::augment_args(clap::Command::new("").no_binary_name(true))
}

fn parse<O: Operation>(arguments: Vec<String>) -> Result<O, Problem> {
    let matches = parser::<O>().try_get_matches_from(arguments);
    matches.and_then(|matches| O::from_arg_matches(&matches)).map_err(|error| {
        let text = error.render().to_string();
        let cause = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        Problem { exit_code: Some(2), ..Problem::invalid(cause) }
    })
}

/// A request as the frontend of its operation.
#[derive(Default)]
pub struct Request {
    actor: String,
    description: String,
    user: Option<(String, u32)>,
}

impl Frontend for Request {
    fn command(&self) -> String {
        self.description.clone()
    }

    fn acts_for(&self) -> Option<String> {
        Some(self.actor.clone())
    }

    fn user(&self) -> Option<(String, u32)> {
        self.user.clone()
    }
}

/// The arguments of an operation that is ready to run.
pub struct Invocation {
    arguments: Vec<String>,
    /// The equivalent command for the event log, without secrets.
    pub description: String,
    /// The contents of file fields. They are deleted when this value is dropped.
    files: Vec<NamedTempFile>,
    /// The user whom it is confined to.
    pub user: Option<(String, u32)>,
}

impl Invocation {
    /// Builds the arguments from a route's words, the parameters in its path and its fields. Files are written to `dir`.
    pub fn new(words: &str, mut operands: Vec<String>, input: Input, dir: &Path) -> Result<Self, Problem> {
        if operands.iter().any(|operand| operand.contains('\0')) {
            return Err(Problem::invalid("the path contains NUL"));
        }
        let mut arguments: Vec<String> =
            words.split(' ').filter(|word| word.starts_with("--")).map(str::to_owned).collect();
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
        Ok(Self { arguments, description: named + &shown, files, user: None })
    }

    /// Runs the operation for `actor` and returns its reply. Dropping the future cancels the operation at its next
    /// await point. `permit` is held until it has ended.
    pub async fn run(
        self,
        start: Start,
        flags: ConnectionFlags,
        actor: String,
        permit: impl Send + 'static,
    ) -> Result<Value, Problem> {
        let (mut sender, receiver) = oneshot::channel();
        let Self { arguments, description, files, user } = self;
        let work = move || {
            let connection = Connection::new(flags, Request { actor, description, user });
            let (sessions, operation) = (connection.sessions.clone(), start(arguments, connection));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let result = runtime.map_err(|error| cannot_start(&error)).and_then(|runtime| {
                runtime.block_on(async {
                    tokio::select! {
                        result = operation => result,
                        () = sender.closed() => {
                            sessions.end_all().await;
                            Err(Problem::internal("the operation was cancelled"))
                        }
                    }
                })
            });
            drop((files, permit));
            // The request may have been cancelled.
            let _ = sender.send(result);
        };
        let thread = std::thread::Builder::new().name("operation".into()).stack_size(STACK_BYTES);
        thread.spawn(work).map_err(|error| cannot_start(&error))?;
        receiver
            .await
            .unwrap_or_else(|_| Err(Problem::internal("the operation ended without a result: see the daemon's log")))
    }
}

fn cannot_start(error: &std::io::Error) -> Problem {
    Problem::internal(format!("cannot start the operation: {error}"))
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

/// Turns the error of an operation into a reply.
fn problem(error: &anyhow::Error) -> Problem {
    let code = exit::code(error);
    let status = match code {
        2 if exit::is_denied(error) => StatusCode::FORBIDDEN,
        2 if exit::is_unknown_name(error) => StatusCode::NOT_FOUND,
        2 => StatusCode::BAD_REQUEST,
        3 => StatusCode::UNPROCESSABLE_ENTITY,
        4 => StatusCode::INSUFFICIENT_STORAGE,
        5 | 6 | 9 => StatusCode::BAD_GATEWAY,
        7 => StatusCode::GATEWAY_TIMEOUT,
        8 => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Problem { exit_code: Some(code.into()), ..Problem::new(status, forebay_program::console::with_causes(&**error)) }
}

#[cfg(test)]
#[path = "invocation_tests.rs"]
mod tests;
