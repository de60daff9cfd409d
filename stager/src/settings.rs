//! Derives the settings of the core and the loop from `site.toml`.

use std::time::Duration;

use forebay_site_config::{Backoff, GateKind, Prestage, Retries, Seconds, SiteConfig};

use crate::core::datasets::{Source, canonical_source};
use crate::core::{Millis, Policy};

/// The daemon's settings.
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    /// The core's policy.
    pub policy: Policy,
    /// Interval between polls of Slurm's job list.
    pub poll: Duration,
}

fn ms(seconds: Seconds) -> Millis {
    seconds.0.saturating_mul(1000)
}

fn pauses(backoff: Backoff) -> (Millis, Millis) {
    (ms(backoff.first), ms(backoff.longest))
}

fn tries(retries: Retries) -> u32 {
    match retries {
        Retries::Forever => u32::MAX,
        Retries::AtMost(tries) => tries,
    }
}

/// Resolves a `[[prestage]]` entry. One whose user is unknown is logged and left out, so that jobs are still staged.
fn prestage(entry: &Prestage) -> Option<(Source, Millis)> {
    let Ok(Some(user)) = nix::unistd::User::from_name(&entry.user) else {
        tracing::error!(entry.source, entry.user, "the user of a [[prestage]] entry is unknown; it is not staged");
        return None;
    };
    let (uri, include, exclude) = (canonical_source(&entry.source).ok()?, entry.include.clone(), entry.exclude.clone());
    let link = entry.path.as_deref().map(canonical_source).transpose().ok()?;
    Some((Source { uid: user.uid.as_raw(), gid: user.gid.as_raw(), uri, include, exclude, link }, ms(entry.refresh)))
}

impl Settings {
    /// Extracts the settings from a site's configuration.
    pub fn of(config: &SiteConfig) -> Self {
        let defaults = Policy::default();
        let policy = Policy {
            cluster: config.cluster.name.clone(),
            mount: config.node.mount.display().to_string(),
            lazy_by_default: config.gate.default == GateKind::Lazy,
            max_transfers: config.stage_in.max_transfers.max(1) as usize,
            backoff_ms: pauses(config.stage_in.backoff),
            tries: tries(config.stage_in.retries),
            give_up_ms: ms(config.stage_in.give_up),
            out_backoff_ms: pauses(config.stage_out.backoff),
            out_tries: tries(config.stage_out.retries),
            park_after_ms: ms(config.stage_out.park_after),
            keep_parked_ms: ms(config.stage_out.keep_parked),
            hold_max_ms: ms(config.gate.hold_max),
            // The Epilog's own wait is over by the time Slurm reports the job as ended. A flush that continues in the
            // background gets twice that budget, and at least the default.
            flush_budget_ms: ms(config.flush.epilog_budget).saturating_mul(2).max(defaults.flush_budget_ms),
            comment_interval_ms: ms(config.slurm.comment_min_interval),
            comments: config.notify.admin_comment,
            mail: config.notify.mail,
            accounting: config.notify.accounting,
            access: config.tier_access(),
            high_percent: config.cache.high.0,
            low_percent: config.cache.low.0,
            pin_horizon_ms: ms(config.cache.pin_horizon),
            keep_names_ms: ms(config.cache.keep_names),
            pinned_percent_per_user: config.limits.pinned_per_user.0,
            prestage: config.prestage.iter().filter_map(prestage).collect(),
            ..defaults
        };
        Self { poll: config.slurm.poll.duration(), policy }
    }
}

#[cfg(test)]
#[path = "settings_tests.rs"]
mod tests;
