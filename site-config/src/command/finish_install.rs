//! `forebay-site finish-install`: adds what `cargo install` cannot, which installs only programs.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;

const SCRIPT: &str = include_str!("../../packaging/finish-install.sh");

#[derive(clap::Args)]
pub struct Arguments {
    /// The git repository that the programs were installed from.
    url: String,
    /// The commit that they were built from [default: the one that --version names].
    #[arg(long, value_name = "COMMIT")]
    rev: Option<String>,
    /// Install into the system image in this directory.
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

/// Becomes the script. Returns only if that cannot be started.
pub fn run(Arguments { url, rev, root }: &Arguments) -> anyhow::Result<()> {
    let root = root.canonicalize().with_context(|| format!("--root {}", root.display()))?;
    let programs = std::env::current_exe().context("cannot find this program's directory")?.with_file_name("");
    let commit = rev.as_deref().unwrap_or(forebay_program::COMMIT);
    let mut script = Command::new("bash");
    Err(script.args(["-c", SCRIPT, "forebay-site", url, commit]).args([programs, root]).exec()).context("bash")
}
