//! `forebay-site`: checks `site.toml`, generates what Slurm and systemd need from it, and checks a live installation.
//!
//! Exit codes: 0 success, 1 a check of `doctor`, `failover` or `check-removal` failed, 2 usage error or invalid `site.toml`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail};
use clap::{Parser, Subcommand, ValueEnum};
use forebay_program::console;

use crate::command::{bootstrap, container_binds, doctor, failover, finish_install, init, install, removal, slurm};
use crate::generate::SitePolicy;
use crate::{SiteConfig, SiteError, differences, generate};

/// Check site.toml, generate Slurm's and systemd's configuration from it, and check a live installation.
///
/// Exit codes: 0 success; 1 a check of doctor, failover or check-removal failed; 2 invalid usage or an invalid site.toml.
#[derive(Parser)]
#[command(name = "forebay-site", version = forebay_program::version(), max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// After `cargo install`: build the SPANK plugin and the libraries, and install everything where the packages would.
    ///
    /// It needs git, Cargo and Slurm's headers, and starts no service.
    FinishInstall(finish_install::Arguments),
    /// Write a starting site.toml that lists every other key as a comment. An existing file is never replaced.
    Init(init::Arguments),
    /// Put the generated files for this host in place. Shows the changes first, and asks.
    ///
    /// A file that changes is kept as FILE.forebay-old. slurm.conf and a job_submit.lua of your own are never edited,
    /// and no service is started: the remaining steps are printed.
    Install(install::Arguments),
    /// Make this machine a storage host of a new cluster. Run it on every peer, in any order and as often as you like.
    ///
    /// It writes site.toml, starts forebayd and waits for the cluster. The first peer creates the cluster, the filesystem
    /// and its tier. What exists already is left as it is. The cluster key must be installed.
    Bootstrap(Box<bootstrap::Arguments>),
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
    /// slurm.conf: lines to include from slurm.conf, merged with the site's settings. plugstack: the line of
    /// plugstack.conf. job_submit: job_submit.lua, to install beside slurm.conf. job_submit_module: the same as a module
    /// for a site's own job_submit.lua. systemd: units, each after a comment with its name. apptainer: bind lines for
    /// apptainer.conf. enroot: a file for /etc/enroot/mounts.d. prometheus: scrape settings and alert rules. grafana:
    /// a dashboard. burst_buffer and burst_buffer.conf: the two files beside slurm.conf that gate=bb needs. haproxy and
    /// keepalived: several gateways behind one name. exports, nfs.conf and smb.conf: the shares. helm-values: values for
    /// the Kubernetes chart.
    Gen {
        /// What to generate.
        what: Artifact,
        #[command(flatten)]
        source: Source,
        /// systemd, prometheus and grafana only: write each file into this directory instead.
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        #[command(flatten)]
        merge: Merge,
        /// Print one JSON object, file names to contents, instead of text.
        #[arg(long, conflicts_with = "dir")]
        json: bool,
    },
    /// Check the installation from this host, and name the remedy for each problem. Run it as root.
    ///
    /// Everywhere: the controller, its settings, job submission and the SPANK plugin. On the controller also
    /// job_submit.lua, the stager, the storage hosts and the cold tiers. On a compute node also the hooks and the mount.
    /// In each role also the settings of the operating system that matter to it.
    Doctor {
        #[command(flatten)]
        source: Source,
        /// Check this host in this role; can be repeated [default: the roles that Slurm gives it].
        #[arg(long)]
        role: Vec<doctor::Role>,
        /// Print one JSON object instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Check this gateway, or start or stop the servers of its shares. keepalived runs this.
    Failover {
        /// What to do.
        step: failover::Step,
        #[command(flatten)]
        source: Source,
    },
    /// List the Slurm settings on this host that still need the package forebay-slurm. Its removal runs this check.
    CheckRemoval {
        #[command(flatten)]
        source: Source,
    },
}

#[derive(clap::Args)]
struct Merge {
    /// slurm.conf only: merge with this slurm.conf, or saved output of `scontrol show config` [default: the running
    /// controller's settings, or else [slurm] conf].
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// slurm.conf only: do not change SchedulerParameters, PriorityFlags and JobRequeue, which affect all jobs.
    #[arg(long)]
    keep_policy: bool,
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
    #[value(name = "job_submit_module")]
    JobSubmitModule,
    #[value(name = "burst_buffer")]
    BurstBuffer,
    #[value(name = "burst_buffer.conf")]
    BurstBufferConf,
    #[value(name = "systemd")]
    Systemd,
    #[value(name = "apptainer")]
    Apptainer,
    #[value(name = "enroot")]
    Enroot,
    #[value(name = "prometheus")]
    Prometheus,
    #[value(name = "grafana")]
    Grafana,
    #[value(name = "haproxy")]
    Haproxy,
    #[value(name = "keepalived")]
    Keepalived,
    #[value(name = "exports")]
    Exports,
    #[value(name = "nfs.conf")]
    NfsConf,
    #[value(name = "smb.conf")]
    SmbConf,
    #[value(name = "helm-values")]
    HelmValues,
}

/// Runs the program.
pub fn main() -> ExitCode {
    forebay_program::write_manuals_if_requested::<Arguments>();
    let outcome = match Arguments::try_parse().unwrap_or_else(|error| console::exit_for_usage(&error)).command {
        Task::FinishInstall(arguments) => finish_install::run(&arguments),
        Task::Init(arguments) => init::run(&arguments),
        Task::Install(arguments) => install::run(&arguments),
        Task::Bootstrap(arguments) => bootstrap::run(&arguments),
        Task::Check { source, json } => check(&source.path(), json),
        Task::Gen { what, source, dir, merge, json } => produce(what, &source.path(), dir.as_deref(), &merge, json),
        Task::CheckRemoval { source } => match removal::check(&source.path()) {
            Ok(false) => return ExitCode::FAILURE,
            outcome => outcome.map(drop),
        },
        Task::Failover { step, source } => match failover::run(step, &source.path()) {
            Ok(false) => return ExitCode::FAILURE,
            outcome => outcome.map(drop),
        },
        Task::Doctor { source, role, json } => match examine(&source.path(), role, json) {
            Ok(false) => return ExitCode::FAILURE,
            outcome => outcome.map(drop),
        },
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let text = console::with_causes(&*error);
            // Only the faults of a site file take one line each.
            let has_lines = matches!(error.downcast_ref(), Some(SiteError::Refused { .. }));
            console::message_lines(&if has_lines { text.clone() } else { console::printable(&text) });
            if std::env::args_os().any(|word| word == "--json") && !HAS_PRINTED.load(Ordering::Relaxed) {
                let value = serde_json::json!({ "ok": false, "error": text, "exit_code": 2 });
                // Standard error and the exit code have the same information.
                let _ = print(&format!("{value}\n"));
            }
            ExitCode::from(2)
        }
    }
}

/// Whether standard output has been written to, which rules out a JSON error after it.
static HAS_PRINTED: AtomicBool = AtomicBool::new(false);

/// Writes to standard output. A broken pipe is not an error.
pub(crate) fn print(text: &str) -> anyhow::Result<()> {
    HAS_PRINTED.store(true, Ordering::Relaxed);
    console::write_stdout(text).map(drop).context("standard output")
}

fn warnings(config: &SiteConfig) -> Vec<String> {
    config.admin.webhook_warning().into_iter().collect()
}

fn check(path: &Path, json: bool) -> anyhow::Result<()> {
    let config = SiteConfig::load(path);
    if json {
        let report = match &config {
            Ok(config) => {
                serde_json::json!({ "ok": true, "file": path, "differences": differences(config), "warnings": warnings(config) })
            }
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
    let mut text = format!("{}: valid\n", console::printable(&path.to_string_lossy()));
    for one in differences(&config) {
        let default = if one.default.is_null() { String::new() } else { format!("  (default {})", one.default) };
        text.push_str(&format!("  {} = {}{default}\n", one.key, one.value));
    }
    text.extend(warnings(&config).iter().map(|warning| format!("warning: {warning}\n")));
    print(&console::printable_lines(&text))
}

/// Prints the doctor's report, and returns whether every check passed.
fn examine(path: &Path, roles: Vec<doctor::Role>, json: bool) -> anyhow::Result<bool> {
    let report = doctor::examine(&SiteConfig::load(path)?, path, roles);
    print(&if json { serde_json::to_string(&report)? + "\n" } else { report.text() })?;
    Ok(report.ok)
}

fn produce(what: Artifact, path: &Path, dir: Option<&Path>, merge: &Merge, json: bool) -> anyhow::Result<()> {
    let config = SiteConfig::load(path)?;
    let (shares, missing) = (&config.share, |reason| anyhow::anyhow!("{}: {reason}", path.display()));
    if dir.is_some() && !matches!(what, Artifact::Systemd | Artifact::Prometheus | Artifact::Grafana) {
        bail!("--dir applies only to systemd, prometheus and grafana; redirect other output with > FILE");
    }
    if (merge.from.is_some() || merge.keep_policy) && what != Artifact::SlurmConf {
        bail!("--from and --keep-policy apply only to slurm.conf");
    }
    let files: Vec<(String, String)> = match what {
        Artifact::SlurmConf => {
            let policy = if merge.keep_policy { SitePolicy::Keep } else { SitePolicy::Extend };
            vec![("slurm.conf".to_owned(), slurm::generate_conf(&config, merge.from.as_deref(), policy)?)]
        }
        Artifact::Plugstack => vec![("plugstack.conf".to_owned(), generate::plugstack(&config))],
        Artifact::JobSubmit => vec![("job_submit.lua".to_owned(), generate::job_submit())],
        Artifact::JobSubmitModule => vec![("forebay.lua".to_owned(), generate::job_submit_module())],
        Artifact::BurstBuffer => vec![("burst_buffer.lua".to_owned(), generate::burst_buffer(&config))],
        Artifact::BurstBufferConf => vec![("burst_buffer.conf".to_owned(), generate::burst_buffer_conf())],
        Artifact::Apptainer => vec![(
            "apptainer.conf".to_owned(),
            generate::apptainer(&config) + &container_binds::apptainer(&config, path),
        )],
        Artifact::Enroot => vec![("50-forebay.fstab".to_owned(), generate::enroot(&config))],
        Artifact::Prometheus if !config.metrics.enabled => {
            bail!("{}: no daemon serves metrics; set enabled = true in [metrics]", path.display())
        }
        Artifact::Prometheus => generate::prometheus(&config),
        Artifact::Haproxy => vec![("haproxy.cfg".to_owned(), generate::haproxy(&config).map_err(missing)?)],
        Artifact::Keepalived => {
            let text = generate::keepalived(&config, Path::new(generate::FAILOVER_WRAPPER).exists(), bootstrap::is_own);
            vec![("keepalived.conf".to_owned(), text.map_err(missing)?)]
        }
        Artifact::Exports | Artifact::NfsConf if !shares.iter().any(|share| share.has_nfs()) => {
            return Err(missing("no [[share]] has the protocol nfs"));
        }
        Artifact::Exports => vec![("forebay.exports".to_owned(), generate::exports(&config, shares))],
        Artifact::NfsConf => vec![("forebay.conf".to_owned(), generate::nfs_conf(&config, shares))],
        Artifact::SmbConf if !shares.iter().any(|share| share.has_smb()) => {
            return Err(missing("no [[share]] has the protocol smb"));
        }
        Artifact::SmbConf => vec![("forebay.conf".to_owned(), generate::smb_conf(&config, shares))],
        Artifact::HelmValues => vec![("values.yaml".to_owned(), generate::helm_values(&config))],
        Artifact::Grafana => vec![("forebay-dashboard.json".to_owned(), generate::grafana(&config))],
        Artifact::Systemd => {
            let site = std::path::absolute(path).context("the path of site.toml")?;
            let mut units = generate::systemd(&config, &site.to_string_lossy());
            // The other units of a gateway replace or extend some, so only `install` writes them.
            let of_gateways = generate::gateway_units(&config, &site.to_string_lossy());
            units.extend(of_gateways.into_iter().filter(|unit| unit.name == "forebay-s3.service"));
            units.push(generate::block_unit(&config));
            let titled = |unit: generate::Unit| {
                let title = format!("# {}: {}, by `forebay-site gen systemd`\n", unit.name, unit.hosts);
                (unit.name, title + &unit.content)
            };
            units.into_iter().map(titled).collect()
        }
    };
    if let Some(dir) = dir {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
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
