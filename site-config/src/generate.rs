//! Generates configuration for Slurm, systemd and container runtimes from a [`SiteConfig`].
//!
//! These functions only produce text. The caller is responsible for finding the installed Slurm's version.

mod balancers;
mod containers;
mod lua;
mod merge;
mod monitoring;
mod shares;
mod systemd;
mod updatedb;

use crate::schema::{SiteConfig, Socket};
use crate::value::SlurmVersion;

pub use balancers::{FAILOVER_WRAPPER, failover_wrapper, haproxy, keepalived};
pub use containers::{apptainer, enroot, helm_values};
pub use lua::{burst_buffer, job_submit, job_submit_module};
pub use merge::{Change, Merged, SitePolicy, SlurmSettings, merge_slurm_conf};
pub use monitoring::{grafana, prometheus};
pub use shares::{exports, nfs_conf, nfs_sysctl, smb_conf};
pub use systemd::{Unit, block_unit, gateway_units, systemd};
pub use updatedb::{UPDATEDB_CONF, updatedb_conf};

/// The first Slurm release with separate timeouts for Prolog and Epilog.
const SEPARATE_TIMEOUTS: SlurmVersion = SlurmVersion::Release(25, 5);

/// The lines of `slurm.conf` that Forebay needs, for Slurm `version` ([`SlurmVersion::Auto`] counts as the oldest).
pub fn slurm_conf(config: &SiteConfig, version: SlurmVersion) -> String {
    let version = version.max(SlurmVersion::OLDEST);
    let libexec = config.paths.libexec.display();
    // Slurm's timeout must be well above a hook's own budget, because Slurm drains the node if it has to kill a hook.
    let prolog_s = (2 * config.node.prolog_budget.0 + 30).max(60);
    let epilog_s = (2 * config.flush.epilog_budget.0 + 30).max(120);
    let timeouts = match version >= SEPARATE_TIMEOUTS {
        true => format!("PrologTimeout={prolog_s}\nEpilogTimeout={epilog_s}"),
        false => format!("PrologEpilogTimeout={}", prolog_s.max(epilog_s)),
    };
    format!(
        "\
# Forebay's part of slurm.conf for Slurm {version}, by `forebay-site gen slurm.conf`: include it from slurm.conf.
# Slurm keeps only the last value of a repeated key, so merge any key that your site already sets.
# Restart slurmctld and every slurmd afterwards; `scontrol reconfigure` is not enough.

# Alloc: Prolog runs when nodes are allocated, not at the first step. Contain: the job's namespaces start after Prolog.
# DeferBatch: the script starts when Prolog has ended on every node, so that no node lacks the job's view.
PrologFlags=Alloc,Contain,DeferBatch
Prolog={libexec}/prolog
Epilog={libexec}/epilog
# Slurm's default is to wait for a hook without limit.
{timeouts}
# A job that is still in its Prolog must not be taken for missing.
BatchStartTimeout={prolog_s}
# A job whose Prolog fails is requeued instead of held.
SchedulerParameters=nohold_on_prolog_fail
# Jobs keep gaining age priority while they wait for data. This applies to all held jobs, and disables accrue limits.
PriorityFlags=ACCRUE_ALWAYS
# Install job_submit.lua beside slurm.conf: `forebay-site gen job_submit`.
JobSubmitPlugins=lua
JobRequeue=1
# Records how jobs end while the stager is stopped, so the epilog program must be on the controller too. A site with a
# JobCompType of its own keeps that; the stager then asks sacct.
JobCompType=jobcomp/script
JobCompLoc={libexec}/epilog
"
    )
}

/// The contents of `burst_buffer.conf`, for jobs with `gate=bb`.
pub fn burst_buffer_conf() -> String {
    let directive = forebay_directive::mark::BURST_BUFFER.trim_start_matches('#');
    format!(
        "\
# burst_buffer.conf, by `forebay-site gen burst_buffer.conf`. Install it and burst_buffer.lua beside slurm.conf, and add
# BurstBufferType=burst_buffer/lua there. job_submit.lua adds the directive to the jobs that have gate=bb.
Directive={directive}
# Slurm's maximum. The stager's own limits apply instead.
StageInTimeout=2073600
StageOutTimeout=2073600
"
    )
}

/// The line of `plugstack.conf` that loads the SPANK plugin.
pub fn plugstack(config: &SiteConfig) -> String {
    let mut arguments = format!("bypass_library={}", config.bypass.library.display());
    if config.bypass.preload {
        arguments.push_str(" bypass=on");
    }
    if config.socket.node != Socket::default().node {
        arguments.push_str(&format!(" socket={}", config.socket.node.display()));
    }
    format!(
        "\
# Forebay's line of plugstack.conf, by `forebay-site gen plugstack`. It must be on every host that submits or runs
# jobs. `required`, so that an invalid --forebay= is refused at submission; the plugin never fails a hook that would
# drain a node.
required {} {arguments}
",
        config.paths.spank.display()
    )
}

#[cfg(test)]
#[path = "generate_tests.rs"]
mod tests;
