//! Asks before a command destroys data.

use std::io::IsTerminal;

use anyhow::Context;
use forebay_program::console;

/// Shows `warning` on a terminal, and returns whether the user then types the name of the filesystem or cluster.
pub fn by_name(warning: &str, what: &str, name: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    console::message(format_args!("{warning} Type the {what}'s name to confirm:"));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("cannot read the confirmation")?;
    Ok(answer.trim() == name)
}
