//! Finds the version and the settings of the site's Slurm.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use forebay_directive::pattern_matches;

use super::program;
use crate::generate::{self, SitePolicy, SlurmSettings};
use crate::{SiteConfig, SlurmVersion};

/// Where `slurmd` keeps the configuration of a configless Slurm.
pub const CONFIGLESS: &str = "/run/slurm/conf/slurm.conf";
/// Maximum nesting of `Include` lines; it also ends a cycle.
pub const MAX_INCLUDE_DEPTH: u32 = 8;

/// Returns the command for Slurm's program `name`, which is installed beside `scontrol`.
pub fn command(config: &SiteConfig, name: &str) -> Command {
    let scontrol = &config.slurm.scontrol;
    let mut command = Command::new(if name == "scontrol" { scontrol.clone() } else { scontrol.with_file_name(name) });
    // A configless host has no such file, and Slurm then finds its configuration itself.
    if config.slurm.conf.exists() {
        command.env("SLURM_CONF", &config.slurm.conf);
    }
    command
}

/// Asks the controller for the settings that it runs with.
pub fn running_settings(config: &SiteConfig) -> Result<SlurmSettings, String> {
    program::run(command(config, "scontrol").args(["show", "config"])).map(|text| SlurmSettings::parse(&text))
}

/// `forebay-site gen slurm.conf`: Forebay's lines, merged with the file `from`, or else with the running controller's
/// settings, or else with `slurm.conf`.
pub fn generate_conf(config: &SiteConfig, from: Option<&Path>, policy: SitePolicy) -> anyhow::Result<String> {
    let conf = &config.slurm.conf;
    let read = |path: &Path| with_includes(Path::new("/"), path, config, 0).map(|text| SlurmSettings::parse(&text));
    let site = match from {
        Some(path) => read(path)?,
        None if conf.exists() => running_settings(config).or_else(|error| {
            forebay_program::message!(
                "forebay-site: the controller does not respond ({error}); merging with {}",
                conf.display()
            );
            read(conf)
        })?,
        None if Path::new(CONFIGLESS).exists() => running_settings(config)
            .map_err(|error| anyhow::anyhow!("the controller does not respond ({error}): use --from"))?,
        None => {
            forebay_program::message!(
                "forebay-site: {} does not exist, so there are no settings to merge with",
                conf.display()
            );
            SlurmSettings::default()
        }
    };
    Ok(merge(config, &site, policy, &runs_hook))
}

/// As [`generate_conf`], for a system image at `root`: merges with the image's `slurm.conf`, and asks no controller.
pub fn generate_conf_below(root: &Path, config: &SiteConfig, policy: SitePolicy) -> anyhow::Result<String> {
    let conf = &config.slurm.conf;
    let text = if below(root, conf).exists() { with_includes(root, conf, config, 0)? } else { String::new() };
    let runs = |setting: &str, hook: &str| runs_hook(&below(root, Path::new(setting)).to_string_lossy(), hook);
    Ok(merge(config, &SlurmSettings::parse(&text), policy, &runs))
}

/// Returns where the absolute `path` of a system image at `root` is on this host. A relative path stays as it is.
pub fn below(root: &Path, path: &Path) -> PathBuf {
    path.strip_prefix("/").map_or_else(|_| path.to_owned(), |relative| root.join(relative))
}

fn merge(config: &SiteConfig, site: &SlurmSettings, policy: SitePolicy, runs: &dyn Fn(&str, &str) -> bool) -> String {
    let version = match config.cluster.slurm {
        SlurmVersion::Auto => site.version().unwrap_or_else(|| installed_version(config)),
        version => version,
    };
    let merged = generate::merge_slurm_conf(config, version, site, policy, runs);
    merged.manual_steps.iter().for_each(|step| forebay_program::message!("forebay-site: REQUIRED: {step}"));
    merged.notes.iter().for_each(|note| forebay_program::message!("forebay-site: note: {note}"));
    merged.text
}

/// Reads a file of Slurm's without its comments, which Slurm accepts in any encoding.
pub fn read_conf(path: &Path) -> anyhow::Result<String> {
    let failed = || format!("cannot read {}", path.display());
    let bytes = forebay_program::input::read_limited(path, 64).with_context(failed)?;
    let lines: Vec<_> = bytes.split(|b| *b == b'\n').filter_map(|line| line.split(|b| *b == b'#').next()).collect();
    forebay_program::input::text(&lines.join(&b'\n')).with_context(failed)
}

/// Reads a `slurm.conf`, replacing each `Include` line with the file that it names.
pub fn with_includes(root: &Path, path: &Path, config: &SiteConfig, depth: u32) -> anyhow::Result<String> {
    if depth > MAX_INCLUDE_DEPTH {
        bail!("{}: Include lines are nested more than {MAX_INCLUDE_DEPTH} deep; remove the cycle", path.display());
    }
    let mut text = String::new();
    for line in read_conf(&below(root, path))?.lines() {
        let mut words = line.split_whitespace();
        match (words.next(), words.next()) {
            (Some(word), Some(name)) if word.eq_ignore_ascii_case("include") => {
                let included = path.with_file_name("").join(name.replace("%c", &config.cluster.name));
                text += &with_includes(root, &included, config, depth + 1)?;
            }
            _ => text += &format!("{line}\n"),
        }
    }
    Ok(text)
}

/// Whether the `Prolog` or `Epilog` value `setting`, a path or a glob, runs `hook` on this host: through a symlink, or
/// through a script that names it.
pub fn runs_hook(setting: &str, hook: &str) -> bool {
    let target = Path::new(hook).canonicalize().unwrap_or_else(|_| hook.into());
    let calls_hook = |text: String| text.lines().any(|line| !line.trim_start().starts_with('#') && line.contains(hook));
    expand(Path::new(setting)).into_iter().any(|path| {
        path.canonicalize().or_else(|_| path.read_link()).is_ok_and(|found| found == target)
            || (path.is_file() && std::fs::read_to_string(path).is_ok_and(calls_hook))
    })
}

/// Returns the files that `glob` names. Only its last component may have wildcards.
pub fn expand(glob: &Path) -> Vec<PathBuf> {
    let pattern = glob.file_name().unwrap_or_default().to_string_lossy();
    let entries = glob.parent().and_then(|directory| directory.read_dir().ok()).into_iter().flatten().flatten();
    let matching = entries.filter(|entry| pattern_matches(&pattern, &entry.file_name().to_string_lossy()));
    matching.map(|entry| entry.path()).collect()
}

/// Whether a line of `plugstack.conf` loads Forebay's SPANK plugin.
pub fn loads_plugin(config: &SiteConfig, line: &str) -> bool {
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["required" | "optional", plugin, ..] => {
            plugin.ends_with("spank_forebay.so") || Path::new(plugin) == config.paths.spank
        }
        _ => false,
    }
}

/// Returns the version of the installed Slurm, or else the oldest supported one.
fn installed_version(config: &SiteConfig) -> SlurmVersion {
    let scontrol = &config.slurm.scontrol;
    let ask = |command: &mut Command| SlurmVersion::find_in(&program::run(command.arg("-V")).ok()?);
    // Ask the daemons first, as they need no configuration. scontrol waits a long time if slurm.conf is missing.
    let daemon = |name: &str| ask(&mut Command::new(scontrol.parent()?.parent()?.join("sbin").join(name)));
    let found = daemon("slurmd")
        .or_else(|| daemon("slurmctld"))
        .or_else(|| if config.slurm.conf.exists() { ask(&mut command(config, "scontrol")) } else { None });
    found.unwrap_or_else(|| {
        let (oldest, scontrol) = (SlurmVersion::OLDEST, scontrol.display());
        forebay_program::message!(
            "forebay-site: cannot get Slurm's version from {scontrol}, so {oldest} is assumed; set [cluster] slurm"
        );
        oldest
    })
}
