//! `forebay-site`: checks `site.toml` and generates what Slurm and systemd need from it.
//!
//! Exit codes: 0 success, 2 usage error or invalid `site.toml`.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, bail};
use clap::{Parser, Subcommand, ValueEnum};
use forebay_site_config::{SiteConfig, SiteError, SlurmVersion, differences, generate};

/// Check site.toml, and generate Slurm's and systemd's configuration from it.
///
/// Exit codes: 0 success; 2 invalid usage or an invalid site.toml.
#[derive(Parser)]
#[command(name = "forebay-site", version, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Report errors in site.toml (file:line:column), or list the settings that differ from the defaults.
    Check {
        #[command(flatten)]
        source: Source,
        /// Print one JSON object instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Print generated configuration to standard output.
    ///
    /// slurm.conf: lines to include from slurm.conf. plugstack: the line of plugstack.conf. job_submit:
    /// job_submit.lua, to install beside slurm.conf. systemd: units, each after a comment with its name. apptainer:
    /// bind lines for apptainer.conf. enroot: a file for /etc/enroot/mounts.d.
    Gen {
        /// What to generate.
        what: Artifact,
        #[command(flatten)]
        source: Source,
        /// systemd only: write each unit as a file into this directory instead.
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// Print one JSON object, file names to contents, instead of text.
        #[arg(long, conflicts_with = "dir")]
        json: bool,
    },
}

#[derive(clap::Args)]
struct Source {
    /// The file to read [default: $FOREBAY_SITE, or /etc/forebay/site.toml].
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl Source {
    fn path(&self) -> PathBuf {
        self.file.clone().unwrap_or_else(SiteConfig::default_path)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Artifact {
    #[value(name = "slurm.conf")]
    SlurmConf,
    #[value(name = "plugstack")]
    Plugstack,
    #[value(name = "job_submit")]
    JobSubmit,
    #[value(name = "systemd")]
    Systemd,
    #[value(name = "apptainer")]
    Apptainer,
    #[value(name = "enroot")]
    Enroot,
}

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Task::Check { source, json } => check(&source.path(), json),
        Task::Gen { what, source, dir, json } => produce(what, &source.path(), dir.as_deref(), json),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(2)
        }
    }
}

/// Writes to standard output. A broken pipe is not an error.
fn print(text: &str) -> anyhow::Result<()> {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error).context("standard output"),
        _ => Ok(()),
    }
}

fn check(path: &Path, json: bool) -> anyhow::Result<()> {
    let config = SiteConfig::load(path);
    if json {
        let report = match &config {
            Ok(config) => serde_json::json!({ "ok": true, "file": path, "differences": differences(config) }),
            Err(SiteError::Refused { faults, .. }) => {
                serde_json::json!({ "ok": false, "file": path, "faults": faults })
            }
            Err(error) => serde_json::json!({ "ok": false, "file": path, "error": error.to_string() }),
        };
        print(&format!("{report}\n"))?;
    }
    let config = config?;
    if json {
        return Ok(());
    }
    let mut text = format!("{}: valid\n", path.display());
    for one in differences(&config) {
        let default = if one.default.is_null() { String::new() } else { format!("  (default {})", one.default) };
        text.push_str(&format!("  {} = {}{default}\n", one.key, one.value));
    }
    print(&text)
}

fn produce(what: Artifact, path: &Path, dir: Option<&Path>, json: bool) -> anyhow::Result<()> {
    let config = SiteConfig::load(path)?;
    if dir.is_some() && what != Artifact::Systemd {
        bail!("--dir applies only to systemd units; redirect other output with > FILE");
    }
    let files: Vec<(String, String)> = match what {
        Artifact::SlurmConf => {
            let version = slurm_version(&config);
            vec![("slurm.conf".to_owned(), generate::slurm_conf(&config, version))]
        }
        Artifact::Plugstack => vec![("plugstack.conf".to_owned(), generate::plugstack(&config))],
        Artifact::JobSubmit => vec![("job_submit.lua".to_owned(), generate::job_submit())],
        Artifact::Apptainer => vec![("apptainer.conf".to_owned(), generate::apptainer(&config))],
        Artifact::Enroot => vec![("50-forebay.fstab".to_owned(), generate::enroot(&config))],
        Artifact::Systemd => {
            let site = std::path::absolute(path).context("the path of site.toml")?;
            let units = generate::systemd(&config, &site.to_string_lossy());
            let titled = |unit: generate::Unit| {
                let title = format!("# {}: {}, by `forebay-site gen systemd`\n", unit.name, unit.hosts);
                (unit.name, title + &unit.content)
            };
            units.into_iter().map(titled).collect()
        }
    };
    if let Some(dir) = dir {
        for (name, content) in &files {
            let target = dir.join(name);
            std::fs::write(&target, content).with_context(|| format!("cannot write {}", target.display()))?;
        }
        return Ok(());
    }
    if json {
        let object: serde_json::Map<_, _> = files.into_iter().map(|(name, text)| (name, text.into())).collect();
        return print(&format!("{}\n", serde_json::Value::Object(object)));
    }
    let texts: Vec<String> = files.into_iter().map(|(_, content)| content).collect();
    print(&texts.join("\n"))
}

/// Returns the Slurm version to generate for: the configured one, else the installed one, else the oldest supported.
fn slurm_version(config: &SiteConfig) -> SlurmVersion {
    if config.cluster.slurm != SlurmVersion::Auto {
        return config.cluster.slurm;
    }
    let scontrol = &config.slurm.scontrol;
    let ask = |program: &Path, flag: &str| {
        let asked = Command::new(program).arg(flag).env("SLURM_CONF", &config.slurm.conf).output().ok()?;
        SlurmVersion::find_in(&String::from_utf8_lossy(&asked.stdout))
    };
    // Ask the daemons first, as they need no configuration. scontrol waits a long time if slurm.conf is missing.
    let daemon = |name: &str| scontrol.parent()?.parent().map(|prefix| prefix.join("sbin").join(name));
    let found = daemon("slurmd")
        .and_then(|slurmd| ask(&slurmd, "-V"))
        .or_else(|| ask(&daemon("slurmctld")?, "-V"))
        .or_else(|| if config.slurm.conf.exists() { ask(scontrol, "--version") } else { None });
    found.unwrap_or_else(|| {
        let oldest = SlurmVersion::OLDEST;
        eprintln!(
            "forebay-site: cannot get Slurm's version from {}, so {oldest} is assumed; set [cluster] slurm",
            scontrol.display()
        );
        oldest
    })
}
