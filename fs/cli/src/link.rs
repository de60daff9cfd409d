//! `cargo install` makes no links, so each daemon's name is also a tiny program, which executes the `forebay` beside it
//! as a link would. The packages have real links instead.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

pub fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = match std::env::current_exe() {
        Ok(own) => Command::new(own.with_file_name("forebay")).arg0(&name).args(arguments).exec(),
        Err(error) => error,
    };
    let text = format!("{}: cannot execute 'forebay', which must be in the same directory: {error}\n", name.display());
    // The exit code reports the failure too.
    let _ = std::io::stderr().write_all(text.as_bytes());
    ExitCode::FAILURE
}
