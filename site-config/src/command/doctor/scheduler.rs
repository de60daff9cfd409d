//! Checks of Slurm: the controller, its settings, the submit script, the SPANK plugin and the nodes.

use std::path::Path;

use super::{RELEASE, Report, Role};
use crate::command::{program, slurm};
use crate::generate::{self, SitePolicy, SlurmSettings};
use crate::{SiteConfig, SlurmVersion};

/// Runs the checks, and fills in the report's roles if it has none. Returns the number of Slurm's nodes.
pub fn check(config: &SiteConfig, report: &mut Report) -> usize {
    let settings = match slurm::running_settings(config) {
        Ok(settings) => settings,
        Err(error) => {
            let remedy = "start slurmctld and munge, or correct [slurm] scontrol and conf in site.toml; \
                          --role runs this host's other checks without Slurm";
            report.fail("controller", format!("scontrol show config failed: {error}"), remedy);
            return 0;
        }
    };
    let nodes = program::run(slurm::command(config, "scontrol").args(["--oneliner", "show", "nodes"]));
    if report.roles.is_empty() {
        report.roles = roles(&settings, nodes.as_deref().unwrap_or_default());
    }
    check_controller(config, &settings, report);
    check_settings(config, &settings, report);
    check_cgroups(&settings, report);
    if check_plugin(config, report) {
        check_submission(config, report);
    }
    if report.roles.contains(&Role::Controller) {
        let conf = settings.get("SLURM_CONF").map_or(config.slurm.conf.as_path(), Path::new);
        check_submit_script(conf, report);
        if settings.get("SlurmctldParameters").is_some_and(|all| all.to_lowercase().contains("enable_configless")) {
            check_include(conf, report);
        }
    }
    match &nodes {
        Ok(nodes) => check_nodes(nodes, report),
        Err(error) => report.fail("nodes", format!("scontrol show nodes failed: {error}"), "see slurmctld's log"),
    }
    nodes.map_or(0, |nodes| nodes.lines().count())
}

/// Returns a one-word field of a line of `scontrol --oneliner`.
fn field<'a>(line: &'a str, name: &str) -> &'a str {
    line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
}

fn roles(settings: &SlurmSettings, nodes: &str) -> Vec<Role> {
    let short = |name: &str| name.trim().split(['.', '(']).next().unwrap_or_default().to_owned();
    let host = short(&std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default());
    let mut roles = Vec::new();
    if settings.all("SlurmctldHost").iter().any(|name| short(name) == host) {
        roles.push(Role::Controller);
    }
    if nodes.lines().any(|line| short(field(line, "NodeHostName")) == host) {
        roles.push(Role::Node);
    }
    if roles.is_empty() { vec![Role::Login] } else { roles }
}

fn check_controller(config: &SiteConfig, settings: &SlurmSettings, report: &mut Report) {
    let name = settings.get("ClusterName").unwrap_or_default();
    let version = settings.version().unwrap_or_default();
    let text = format!("cluster {name} runs Slurm {version}");
    if version < SlurmVersion::OLDEST {
        report.fail("controller", text, format!("upgrade to Slurm {} or later", SlurmVersion::OLDEST));
    } else if !name.eq_ignore_ascii_case(&config.cluster.name) {
        let text = format!("{text}, but site.toml is for cluster {}", config.cluster.name);
        report.warn("controller", text, "correct [slurm] conf, or [cluster] name while no job is being staged");
    } else if ![SlurmVersion::Auto, version].contains(&config.cluster.slurm) {
        let text = format!("{text}, but site.toml says {}", config.cluster.slurm);
        report.warn("controller", text, "set [cluster] slurm = \"auto\", and generate slurm.conf again");
    } else {
        report.pass("controller", text);
    }
}

fn check_settings(config: &SiteConfig, settings: &SlurmSettings, report: &mut Report) {
    let version = settings.version().unwrap_or_default();
    let merged = generate::merge_slurm_conf(config, version, settings, SitePolicy::Extend, &slurm::runs_hook);
    for change in &merged.changes {
        let text = format!("{} is {}", change.key, settings.get(&change.key).unwrap_or("not set"));
        let remedy = format!("set {}={} in slurm.conf, and restart slurmctld and slurmd", change.key, change.value);
        if change.required {
            report.fail("slurm.conf", text, remedy);
        } else {
            report.warn("slurm.conf", text, remedy);
        }
    }
    // The site's hooks are files on the compute nodes, so only a node can tell whether they run Forebay's.
    for step in &merged.manual_steps {
        let (text, remedy) = step.split_once(": ").unwrap_or((step, ""));
        if report.roles.contains(&Role::Node) {
            report.fail("slurm.conf", text, remedy);
        } else {
            report.warn("slurm.conf", format!("as seen from this host, {text}"), "run doctor on a compute node");
        }
    }
    if merged.changes.is_empty() && merged.manual_steps.is_empty() {
        report.pass("slurm.conf", "the controller has the settings that Forebay needs");
    }
}

/// A configless Slurm sends its nodes an included file only if the name has no path. Without the file, `slurmd` exits.
fn check_include(conf: &Path, report: &mut Report) {
    for line in slurm::read_conf(conf).unwrap_or_default().lines() {
        if let [word, name, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
            && word.eq_ignore_ascii_case("include")
            && name.ends_with("/forebay.conf")
        {
            let cause = format!("a configless Slurm does not send {name} to its nodes, because the name has a path");
            report.fail("slurm.conf", cause, "keep the file beside slurm.conf, and write `Include forebay.conf`");
        }
    }
}

/// The client finds a process's job by the name of its cgroup. Only Slurm 26.05 and later have this setting.
fn check_cgroups(settings: &SlurmSettings, report: &mut Report) {
    let uses_cgroups = settings.get("ProctrackType").is_some_and(|kind| kind.contains("cgroup"));
    match settings.get("CgroupJobIdPaths").filter(|_| uses_cgroups) {
        Some(value) if value.eq_ignore_ascii_case("yes") => report.pass("cgroups", "cgroups are named by job id"),
        Some(_) => {
            let text =
                "cgroups are not named by job id, so the I/O of a process without SLURM_JOB_ID counts for no job";
            report.warn("cgroups", text, "set CgroupJobIdPaths=yes in cgroup.conf");
        }
        None => {}
    }
}

/// Lets `sbatch` load the plugin, which fails if it was built for another Slurm. Returns whether `sbatch` works.
fn check_plugin(config: &SiteConfig, report: &mut Report) -> bool {
    let install =
        format!("build the plugin with this Slurm's headers and install it as {}", config.paths.spank.display());
    let help = match program::run(slurm::command(config, "sbatch").arg("--help")) {
        Ok(help) => program::one_line(&help),
        Err(error) => {
            report.fail("plugin", format!("sbatch does not start: {error}"), install);
            return false;
        }
    };
    if !help.contains("--forebay=") {
        let remedy = "add the output of `forebay-site gen plugstack` to plugstack.conf";
        report.fail("plugin", "sbatch does not load Forebay's SPANK plugin", remedy);
    } else if help.contains(&format!("(Forebay {RELEASE})")) {
        report.pass("plugin", format!("sbatch loads the SPANK plugin of release {RELEASE}"));
    } else {
        report.fail("plugin", format!("the SPANK plugin is not of release {RELEASE}"), install);
    }
    true
}

/// Tests the running controller with a script that Forebay's submit code must reject. No job is created.
fn check_submission(config: &SiteConfig, report: &mut Report) {
    let mut sbatch = slurm::command(config, "sbatch");
    match program::run(sbatch.args(["--test-only", "--wrap", "#FOREBAY doctor"])) {
        Err(error) if error.contains("E-DIR-VERB") => report.pass("submission", "the controller checks directives"),
        Err(error) => {
            let remedy = "set what the site requires, such as SBATCH_ACCOUNT or SBATCH_PARTITION, and run doctor again";
            report.warn("submission", format!("a test job was refused before Forebay saw it: {error}"), remedy);
        }
        Ok(_) => {
            let remedy = "install `forebay-site gen job_submit` as job_submit.lua beside slurm.conf, or return the \
                          result of `forebay-site gen job_submit_module` from your own; set JobSubmitPlugins=lua";
            report.fail("submission", "the controller ignores #FOREBAY lines", remedy);
        }
    }
}

/// Checks that the installed Lua code is this release's, because it must accept the same directives as the stager.
fn check_submit_script(conf: &Path, report: &mut Report) {
    let read = |path: &Path| std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let path = conf.with_file_name("job_submit.lua");
    let script = read(&path).unwrap_or_default();
    let quoted = script.split(['"', '\'']).filter(|text| text.starts_with('/') && text.ends_with(".lua"));
    let mut files = vec![path];
    files.extend(quoted.map(Into::into));
    files.push(conf.with_file_name("forebay.lua"));
    let is_ours = |text: &String| text.contains(forebay_directive::mark::COMMENT_WAITING);
    match files.iter().find_map(|file| Some((file.display(), read(file).ok().filter(is_ours)?))) {
        Some((file, text)) if [generate::job_submit(), generate::job_submit_module()].contains(&text) => {
            report.pass("job_submit", format!("{file} is up to date"));
        }
        Some((file, _)) => {
            let remedy = "generate it again with `forebay-site gen job_submit` or `job_submit_module`, and touch \
                          job_submit.lua";
            report.warn("job_submit", format!("{file} was edited, or is from another release"), remedy);
        }
        None => {
            let text = format!("Forebay's code is not in {} or a file that it names", files[0].display());
            report.warn("job_submit", text, "install `forebay-site gen job_submit_module` as forebay.lua beside it");
        }
    }
}

fn check_nodes(nodes: &str, report: &mut Report) {
    let by_hooks = |line: &&str| {
        let reason = line.split_once(" Reason=").map_or(String::new(), |(_, reason)| reason.to_ascii_lowercase());
        field(line, "State").contains("DRAIN")
            && ["forebay", "prolog", "epilog"].iter().any(|word| reason.contains(word))
    };
    let drained: Vec<&str> = nodes.lines().filter(by_hooks).map(|line| field(line, "NodeName")).collect();
    if drained.is_empty() {
        return report.pass("nodes", "no node is drained by a Prolog or Epilog");
    }
    let first = drained[..drained.len().min(10)].join(",");
    let remedy = format!("read `sinfo -R`, run doctor there, then: scontrol update nodename={first} state=resume");
    report.warn("nodes", format!("drained by a Prolog or Epilog: {first} ({} in all)", drained.len()), remedy);
}
