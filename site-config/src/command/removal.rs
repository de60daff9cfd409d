//! `forebay-site check-removal`: finds the Slurm settings that would fail without the package `forebay-slurm`.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use forebay_program::console::printable;
use forebay_program::input::read_text;

use super::slurm;
use crate::SiteConfig;
use crate::generate::SlurmSettings;
use crate::program::print;

/// Stands in for a `site.toml` that is already deleted: all paths have their defaults.
const DEFAULT_SITE: &str = "schema = 1\ncluster.name = 'none'\nstorage = { hosts = ['none:1'], filesystem = 'none' }";

/// Prints what must be undone first, and returns whether the package can be removed.
pub fn check(site: &Path) -> anyhow::Result<bool> {
    let config = if site.exists() { SiteConfig::load(site)? } else { SiteConfig::parse(DEFAULT_SITE, site)? };
    let conf = [&config.slurm.conf, Path::new(super::slurm::CONFIGLESS)].into_iter().find(|conf| conf.exists());
    let steps = conf.map(|conf| steps(&config, conf)).transpose()?.unwrap_or_default();
    if steps.is_empty() {
        return print("Slurm does not use Forebay on this host.\n").map(|()| true);
    }
    let list: String = steps.iter().map(|step| format!("  {}\n", printable(step))).collect();
    print(&format!(
        "Slurm still uses Forebay on this host, so jobs would fail without the package forebay-slurm. First:\n{list}  \
         restart slurmctld and slurmd\nSee /usr/share/doc/forebay/install/uninstall.md.\n"
    ))?;
    Ok(false)
}

fn steps(config: &SiteConfig, conf: &Path) -> anyhow::Result<Vec<String>> {
    let settings = SlurmSettings::parse(&slurm::with_includes(Path::new("/"), conf, config, 0)?);
    let from_conf = |setting| format!("remove {setting} from {} or the file that it includes", conf.display());
    let mut steps: Vec<String> = hooks(config, &settings).into_iter().map(from_conf).collect();

    let plugstack = conf.with_file_name("").join(settings.get("PlugStackConfig").unwrap_or("plugstack.conf"));
    for file in plugin_files(config, &plugstack, 0)? {
        steps.push(format!("remove the line of Forebay's plugin from {}", file.display()));
    }

    let script = conf.with_file_name("job_submit.lua");
    let runs_lua = settings.get("JobSubmitPlugins").is_some_and(|plugins| plugins.contains("lua"));
    let is_ours = |line: &str| line.split("--").next().is_some_and(|code| code.contains("forebay"));
    let read_script = || read_text(&script, 64).with_context(|| format!("cannot read {}", script.display()));
    if runs_lua && script.is_file() && read_script()?.lines().any(is_ours) {
        steps.push(format!("remove lua from JobSubmitPlugins, or the call of forebay.lua from {}", script.display()));
    }

    // A controller that is down reads the files when it starts.
    if steps.is_empty()
        && let Ok(running) = slurm::running_settings(config)
    {
        let in_use = |setting| format!("make sure that the controller's slurm.conf no longer has {setting}");
        steps.extend(hooks(config, &running).into_iter().map(in_use));
    }
    Ok(steps)
}

/// Returns the settings that run Forebay's Prolog or Epilog, as `Key=value`.
fn hooks(config: &SiteConfig, settings: &SlurmSettings) -> Vec<String> {
    let mut found = Vec::new();
    for (key, program) in [("Prolog", "prolog"), ("Epilog", "epilog"), ("JobCompLoc", "epilog")] {
        let hook = config.paths.libexec.join(program).to_string_lossy().into_owned();
        let ours = settings.all(key).iter().filter(|value| **value == hook || slurm::runs_hook(value, &hook));
        found.extend(ours.map(|value| format!("{key}={value}")));
    }
    found
}

/// Returns the files that load Forebay's plugin, among `plugstack` and those that it includes.
fn plugin_files(config: &SiteConfig, plugstack: &Path, depth: u32) -> anyhow::Result<Vec<PathBuf>> {
    if depth > slurm::MAX_INCLUDE_DEPTH {
        bail!("{}: include lines are nested too deeply; remove the cycle", plugstack.display());
    }
    let mut files = Vec::new();
    for line in read(plugstack)?.lines() {
        if slurm::loads_plugin(config, line) {
            files.push(plugstack.to_owned());
        } else if let ["include", pattern, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
            for included in slurm::expand(&plugstack.with_file_name("").join(pattern)) {
                files.extend(plugin_files(config, &included, depth + 1)?);
            }
        }
    }
    Ok(files)
}

/// Reads a file that may be missing.
fn read(path: &Path) -> anyhow::Result<String> {
    if path.is_file() { slurm::read_conf(path) } else { Ok(String::new()) }
}
