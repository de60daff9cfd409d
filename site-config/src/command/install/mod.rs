//! `forebay-site install`: puts the generated files for a host's roles in place, after showing the changes.

pub(super) mod change;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use self::change::{Change, read};
use super::slurm::{self, below};
use crate::SiteConfig;
use crate::generate::{self, SitePolicy, SlurmSettings};
use crate::program::print;

const SITE_UNITS: &str = "/etc/systemd/system";
const PACKAGED_UNITS: &str = "/usr/lib/systemd/system";

#[derive(clap::Args)]
pub struct Arguments {
    /// What this host does; several roles are separated by commas.
    #[arg(long, required = true, value_delimiter = ',')]
    role: Vec<Role>,
    /// The file to read [default: $FOREBAY_SITE, or /etc/forebay/site.toml; both below --root].
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Install into the system image in this directory, and merge with its slurm.conf.
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
    /// Do not change SchedulerParameters, PriorityFlags and JobRequeue, which affect all jobs.
    #[arg(long)]
    keep_policy: bool,
    /// Make the changes without asking.
    #[arg(long, short)]
    yes: bool,
    /// Only show the changes.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Role {
    /// A storage host: the units of forebayd.
    Storage,
    /// The host of slurmctld: forebay.conf, the submit script, plugstack.conf and the services' units.
    Controller,
    /// A compute node: plugstack.conf and the mount unit.
    Node,
    /// A login node: plugstack.conf.
    Login,
    /// A gateway: the unit of forebay-s3, and for shares the mount and the settings of nfsd and Samba.
    Gateway,
}

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let root = arguments.root.canonicalize().with_context(|| format!("--root {}", arguments.root.display()))?;
    let file = arguments.file.clone().unwrap_or_else(|| below(&root, &SiteConfig::default_path()));
    let config = SiteConfig::load(&file)?;
    // The units name site.toml by its path in the running system.
    let file = std::path::absolute(&file).context("the path of site.toml")?;
    let site = file.strip_prefix(&root).map_or_else(|_| file.clone(), |inside| Path::new("/").join(inside));

    let mut plan = Plan { root: &root, config: &config, changes: Vec::new(), steps: Vec::new() };
    plan.units(&arguments.role, &site)?;
    if arguments.role.contains(&Role::Gateway) {
        plan.shares()?;
        plan.failover_wrapper()?;
    }
    // Any of them may mount the filesystem.
    if arguments.role.iter().any(|role| matches!(role, Role::Node | Role::Login | Role::Gateway)) {
        plan.changes.extend(Change::of_updatedb(&root)?);
    }
    if arguments.role.contains(&Role::Controller) {
        plan.slurm_conf(if arguments.keep_policy { SitePolicy::Keep } else { SitePolicy::Extend })?;
        plan.submit_script()?;
    }
    if arguments.role.iter().any(|role| !matches!(role, Role::Storage | Role::Gateway)) {
        plan.plugstack()?;
    }

    if plan.changes.is_empty() {
        print("Every file is up to date.\n")?;
    } else {
        print(&plan.changes.iter().map(Change::describe).collect::<String>())?;
        if arguments.dry_run {
            return Ok(());
        }
        if !arguments.yes {
            confirm()?;
        }
        plan.changes.iter().try_for_each(Change::apply)?;
        print(&format!("Files written: {}.\n", plan.changes.len()))?;
    }
    print(&plan.steps.iter().map(|step| format!("next: {step}\n")).collect::<String>())
}

fn confirm() -> anyhow::Result<()> {
    if !std::io::stdin().is_terminal() {
        bail!("nothing was changed, because there is no terminal to ask on; add --yes to make these changes");
    }
    std::io::Write::write_all(&mut std::io::stderr(), b"Make these changes? [y/N] ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("standard input")?;
    if !matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
        bail!("nothing was changed");
    }
    Ok(())
}

/// The changes to make, and the steps that remain for the administrator.
struct Plan<'a> {
    root: &'a Path,
    config: &'a SiteConfig,
    changes: Vec<Change>,
    steps: Vec<String>,
}

impl Plan<'_> {
    /// Plans that `path` holds `content`, with `step` to follow if that is a change.
    fn put(&mut self, path: &Path, content: String, step: Option<String>) -> anyhow::Result<()> {
        if let Some(change) = Change::of(self.root, path, content)? {
            self.changes.push(change);
            self.steps.extend(step);
        }
        Ok(())
    }

    fn units(&mut self, roles: &[Role], site: &Path) -> anyhow::Result<()> {
        let site = site.to_string_lossy();
        let is_used = |unit: &generate::Unit| {
            let users: &[Role] = match unit.name.as_str() {
                "forebayd@.service" => &[Role::Storage],
                "forebay-local.service" => &[Role::Storage, Role::Node, Role::Gateway],
                name if name.ends_with(".mount") => &[Role::Node],
                _ => &[Role::Controller],
            };
            users.iter().any(|role| roles.contains(role))
        };
        let mut units: Vec<_> = generate::systemd(self.config, &site).into_iter().filter(is_used).collect();
        if roles.contains(&Role::Gateway) {
            let own = generate::gateway_units(self.config, &site);
            if own.is_empty() {
                bail!("{site} gives a gateway nothing to serve: set [s3] listen, or add a [[share]]");
            }
            units.retain(|unit| own.iter().all(|other| other.name != unit.name));
            units.extend(own);
        }
        for unit in units {
            // A copy of the packaged unit would hide the unit of the next release.
            let path = Path::new(SITE_UNITS).join(&unit.name);
            let packaged = read(self.root, &Path::new(PACKAGED_UNITS).join(&unit.name))?;
            if packaged.is_some_and(|text| text.ends_with(&unit.content)) && !below(self.root, &path).exists() {
                continue;
            }
            let step = format!("systemctl daemon-reload, then enable or restart {}", unit.name.replace('@', "@main"));
            let step = match unit.name.split_once(".service.d/") {
                Some((server, _)) => format!("systemctl reenable {server}, if it is enabled"),
                None => step,
            };
            // A unit that cannot be enabled is started by another.
            let step = unit.content.contains("[Install]").then_some(step);
            self.put(&path, format!("# Written by `forebay-site install`.\n{}", unit.content), step)?;
        }
        Ok(())
    }

    /// A file of a protocol that no share has any longer is emptied, so that nothing stays exported.
    fn shares(&mut self) -> anyhow::Result<()> {
        let (config, shares, exists) =
            (self.config, &self.config.share, |path: &str| below(self.root, Path::new(path)).exists());
        let (exports, samba) = ("/etc/exports.d/forebay.exports", "/etc/samba/forebay.conf");
        let has_nfs = shares.iter().any(|share| share.has_nfs());
        let (needs_exports, needs_samba) =
            (has_nfs || exists(exports), shares.iter().any(|it| it.has_smb()) || exists(samba));
        if needs_exports {
            self.put(Path::new(exports), generate::exports(config, shares), Some("exportfs -ra".into()))?;
        }
        if has_nfs {
            let restart = "systemctl daemon-reload, then restart nfs-server".to_owned();
            self.put(
                Path::new("/etc/sysctl.d/60-forebay.conf"),
                generate::nfs_sysctl(),
                Some("sysctl --system".into()),
            )?;
            self.put(Path::new("/etc/nfs.conf.d/forebay.conf"), generate::nfs_conf(config, shares), Some(restart))?;
        }
        if needs_samba {
            if !read(self.root, Path::new("/etc/samba/smb.conf"))?.is_some_and(|text| text.contains(samba)) {
                self.steps.push(format!("add `include = {samba}` at the end of /etc/samba/smb.conf"));
            }
            let restart = "systemctl daemon-reload, then restart smbd or smb".to_owned();
            self.put(Path::new(samba), generate::smb_conf(config, shares), Some(restart))?;
        }
        Ok(())
    }

    fn failover_wrapper(&mut self) -> anyhow::Result<()> {
        if self.config.gateways.interface.is_empty() || !below(self.root, Path::new("/etc/selinux/config")).exists() {
            return Ok(());
        }
        let step = "restorecon -R /usr/libexec/keepalived, then generate keepalived.conf again".to_owned();
        self.put(Path::new(generate::FAILOVER_WRAPPER), generate::failover_wrapper(self.config), Some(step))
    }

    fn slurm_conf(&mut self, policy: SitePolicy) -> anyhow::Result<()> {
        let conf = &self.config.slurm.conf;
        let text = match self.root == Path::new("/") {
            true => slurm::generate_conf(self.config, None, policy)?,
            false => slurm::generate_conf_below(self.root, self.config, policy)?,
        };
        let ours = conf.with_file_name("forebay.conf");
        let present = std::fs::read(below(self.root, conf)).unwrap_or_default();
        let includes =
            |line: &str| line.trim_start().to_ascii_lowercase().starts_with("include") && line.contains("forebay.conf");
        if !String::from_utf8_lossy(&present).lines().any(includes) {
            // A configless Slurm sends its nodes an included file only if the name has no path.
            let conf = conf.display();
            self.steps
                .push(format!("add `Include forebay.conf` at the end of {conf}, and remove the keys that it sets"));
        }
        let step = format!("copy {} to every host that has slurm.conf; restart slurmctld and slurmd", ours.display());
        if self.settings()?.all("SlurmctldHost").len() > 1 {
            self.steps.push("run this command on every SlurmctldHost: none starts without job_submit.lua".into());
        }
        self.put(&ours, text, Some(step))
    }

    /// Returns the settings of this host's `slurm.conf`, if it has one.
    fn settings(&self) -> anyhow::Result<SlurmSettings> {
        let conf = &self.config.slurm.conf;
        match below(self.root, conf).exists() {
            true => Ok(SlurmSettings::parse(&slurm::with_includes(self.root, conf, self.config, 0)?)),
            false => Ok(SlurmSettings::default()),
        }
    }

    fn submit_script(&mut self) -> anyhow::Result<()> {
        let path = self.config.slurm.conf.with_file_name("job_submit.lua");
        let script = generate::job_submit();
        let Some(own) = read(self.root, &path)?.filter(|text| text.lines().next() != script.lines().next()) else {
            return self.put(&path, script, None);
        };
        if !own.contains("forebay.lua") {
            self.steps.push(format!("call forebay.lua from {}, as the top of forebay.lua shows", path.display()));
        }
        let step = format!("touch {}, so that slurmctld loads forebay.lua again", path.display());
        self.put(&path.with_file_name("forebay.lua"), generate::job_submit_module(), Some(step))
    }

    /// Replaces Forebay's line in `plugstack.conf`, or appends it. The lines of other plugins stay.
    fn plugstack(&mut self) -> anyhow::Result<()> {
        let settings = self.settings()?;
        let name = settings.get("PlugStackConfig").unwrap_or("plugstack.conf");
        let path = self.config.slurm.conf.with_file_name("").join(name);
        let generated = generate::plugstack(self.config);
        let wanted = generated.lines().last().unwrap_or_default();
        let (mut text, mut found) = (String::new(), false);
        for line in read(self.root, &path)?.unwrap_or_default().lines() {
            if !slurm::loads_plugin(self.config, line) {
                text += &format!("{line}\n");
            } else if !std::mem::replace(&mut found, true) {
                text += &format!("{wanted}\n");
            }
        }
        if !found {
            text += &generated;
        }
        self.put(&path, text, Some("restart slurmd, if this host runs it".to_owned()))
    }
}
