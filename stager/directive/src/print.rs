//! Prints directives back: as script lines, or as option text. What is printed parses to the same directives.

use std::fmt;

use crate::choice::{Commit, Conflict, Gate, Notify, OnError, Ready, Version, When};
use crate::grammar::MAGIC;
use crate::statement::{Checkpoint, Directives, Input, Options, Output, Scratch, WorkspaceUse};
use crate::value::{print_duration, print_size};

impl fmt::Display for Directives {
    /// Prints one newline-terminated `#FOREBAY` line per statement.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.statements().iter().try_for_each(|statement| writeln!(f, "{MAGIC} {statement}"))
    }
}

impl Directives {
    /// Prints the statements as the text of `--forebay=`.
    pub fn to_option_text(&self) -> String {
        self.statements().join("; ")
    }

    fn statements(&self) -> Vec<String> {
        let mut all: Vec<String> = self.scratch.iter().map(Scratch::to_string).collect();
        all.extend(self.inputs.iter().map(Input::to_string));
        all.extend(self.workspaces.iter().map(WorkspaceUse::to_string));
        all.extend(self.outputs.iter().map(Output::to_string));
        if self.options != Options::default() {
            all.push(self.options.to_string());
        }
        all
    }
}

/// Writes a value, quoted where it would not be read as one word otherwise.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plain = |c: char| !matches!(c, ' ' | ';' | '"' | '\'' | '\\');
        if self.0.chars().all(plain) && !self.0.is_empty() {
            return f.write_str(self.0);
        }
        write!(f, "\"{}\"", self.0.replace('\\', "\\\\").replace('"', "\\\""))
    }
}

impl fmt::Display for Scratch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "scratch name={}", self.name)?;
        if let Some(bytes) = self.capacity_bytes {
            write!(f, " capacity={}", print_size(bytes))?;
        }
        if let Some(keep_s) = self.keep_s {
            write!(f, " keep={}", print_duration(keep_s))?;
        }
        Ok(())
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "in {} as={}", Quoted(self.source.as_str()), self.name)?;
        match &self.version {
            Version::Latest => {}
            Version::Pin => write!(f, " version=pin")?,
            Version::Id(id) => write!(f, " version={id}")?,
        }
        if self.ready != Ready::default() {
            write!(f, " ready={}", self.ready)?;
        }
        if self.is_writable {
            write!(f, " mode=cow")?;
        }
        write_patterns(f, &self.include, &self.exclude)
    }
}

impl fmt::Display for WorkspaceUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "use workspace={} mode={}", self.name, if self.read_only { "ro" } else { "rw" })?;
        let Some(owner) = &self.owner else { return Ok(()) };
        match owner.strip_prefix('@') {
            Some(group) => write!(f, " group={group}"),
            None => write!(f, " owner={owner}"),
        }
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keep={}", self.keep)?;
        if let Some(marker) = &self.marker {
            write!(f, " marker={}", Quoted(marker))?;
        }
        if let Some(origin) = &self.origin {
            write!(f, " from={}", Quoted(origin.as_str()))?;
        }
        match self.from {
            None => Ok(()),
            Some(0) => write!(f, " from=none"),
            Some(generation) => write!(f, " from={generation}"),
        }
    }
}

fn write_patterns(f: &mut fmt::Formatter<'_>, include: &[String], exclude: &[String]) -> fmt::Result {
    for (key, patterns) in [("include", include), ("exclude", exclude)] {
        if !patterns.is_empty() {
            write!(f, " {key}={}", Quoted(&patterns.join(",")))?;
        }
    }
    Ok(())
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.checkpoint.is_some() { "checkpoint" } else { "out" };
        write!(f, "{verb} {} {}", Quoted(&self.path.to_string()), Quoted(self.destination.as_str()))?;
        if let Some(seconds) = self.every_s {
            write!(f, " every={}", print_duration(seconds))?;
        }
        if let Some(checkpoint) = &self.checkpoint {
            write!(f, " {checkpoint}")?;
            return write_patterns(f, &[], &self.exclude);
        }
        if self.evicts {
            write!(f, " evict=yes")?;
        }
        if self.when != When::default() {
            write!(f, " when={}", self.when)?;
        }
        if self.conflict != Conflict::default() {
            write!(f, " conflict={}", self.conflict)?;
        }
        if self.required != Commit::default() {
            write!(f, " required={}", self.required)?;
        }
        if self.marker != Self::DEFAULT_MARKER {
            write!(f, " marker={}", self.marker)?;
        }
        write_patterns(f, &self.include, &self.exclude)
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "opt")?;
        if self.burst_buffer {
            write!(f, " gate=bb")?;
        } else if self.gate != Gate::default() {
            write!(f, " gate={}", self.gate)?;
        }
        if self.on_error != OnError::default() {
            write!(f, " on_error={}", self.on_error)?;
        }
        if let Some(seconds) = self.wait_s {
            write!(f, " wait={}", print_duration(seconds))?;
        }
        if self.notify != Notify::default() {
            write!(f, " notify={}", self.notify)?;
        }
        let switches = [
            (self.tmpdir, "tmpdir=yes"),
            (self.chdir, "chdir=yes"),
            (self.warm, "warm=yes"),
            (self.refuses_chmod, "chmod=no"),
        ];
        switches.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, word)| write!(f, " {word}"))
    }
}

#[cfg(test)]
#[path = "print_tests.rs"]
mod tests;
