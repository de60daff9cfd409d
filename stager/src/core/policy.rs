//! Limits and timeouts of staging, most of which come from `site.toml`.

use crate::core::datasets::Source;
use crate::core::ids::Millis;

/// The site's staging policy.
#[derive(Clone, PartialEq, Debug)]
pub struct Policy {
    /// Slurm's cluster name.
    pub cluster: String,
    /// Where compute nodes mount the filesystem.
    pub mount: String,
    /// Whether `gate=auto` means `lazy`.
    pub lazy_by_default: bool,
    /// Whether Slurm runs Forebay's `burst_buffer.lua`.
    pub burst_buffer: bool,
    /// How Slurm ranks and preempts jobs.
    pub priorities: super::Priorities,
    /// The longest time after a job's end for which its user can keep the scratch.
    pub max_keep_s: u64,
    /// Maximum number of concurrent recalls and exports.
    pub max_transfers: usize,
    /// Maximum number of concurrent script fetches.
    pub max_script_fetches: usize,
    /// Maximum number of tasks per job array that have their own record and have not started yet.
    pub array_window: usize,
    /// Initial and maximum backoff after a transient error, for everything except outputs.
    pub backoff_ms: (Millis, Millis),
    /// Maximum number of tries of one stage-in step before the job waits for its user.
    pub tries: u32,
    /// How long a transient stage-in error is retried before the job waits for its user.
    pub give_up_ms: Millis,
    /// Initial and maximum backoff before an output is retried.
    pub out_backoff_ms: (Millis, Millis),
    /// Maximum number of tries of one output before it is parked.
    pub out_tries: u32,
    /// How long a transient error of a stage-out is retried before the output is parked.
    pub park_after_ms: Millis,
    /// How long parked outputs are kept.
    pub keep_parked_ms: Millis,
    /// Stage-in timeout for jobs that do not set their own.
    pub hold_max_ms: Millis,
    /// How long after a job's end its nodes may take to flush.
    pub flush_budget_ms: Millis,
    /// Interval between checks of which nodes have detached.
    pub flush_poll_ms: Millis,
    /// How long a pending job may be missing from Slurm's list before its holds and view are released.
    pub gone_after_ms: Millis,
    /// How long a started job may be missing before it counts as ended with outcome unknown.
    pub unknown_after_ms: Millis,
    /// Whether the stager writes admin comments at all.
    pub comments: bool,
    /// Whether users get mail about problems.
    pub mail: bool,
    /// Whether undelivered outputs are noted in Slurm's accounting.
    pub accounting: bool,
    /// Who may read and write which parts of the cold tiers.
    pub access: forebay_site_config::TierAccess,
    /// Minimum interval between two progress comments of one job.
    pub comment_interval_ms: Millis,
    /// How long a closed record is kept for reports.
    pub closed_keep_ms: Millis,
    /// Share of the hot tier above which datasets are evicted and no space is granted.
    pub high_percent: u8,
    /// Share of the hot tier down to which unused datasets are evicted.
    pub low_percent: u8,
    /// A job that is expected to start later than this gives its space to jobs that start sooner.
    pub pin_horizon_ms: Millis,
    /// How long after its last use an evicted dataset keeps its names.
    pub keep_names_ms: Millis,
    /// Share of the hot tier that one user may pin or prefetch.
    pub pinned_percent_per_user: u8,
    /// The sources that are kept hot, each with the interval at which it is listed again.
    pub prestage: Vec<(Source, Millis)>,
    /// Whether comments show this machine's local time, and not UTC.
    pub local_time: bool,
}

impl Default for Policy {
    fn default() -> Self {
        const MINUTE: Millis = 60_000;
        const HOUR: Millis = 60 * MINUTE;
        const DAY: Millis = 24 * HOUR;
        Self {
            cluster: "cluster".into(),
            mount: "/mnt/forebay".into(),
            lazy_by_default: false,
            burst_buffer: false,
            priorities: Default::default(),
            max_keep_s: forebay_directive::MAX_DURATION_S,
            max_transfers: 256,
            max_script_fetches: 8,
            array_window: 256,
            backoff_ms: (1_000, 5 * MINUTE),
            tries: u32::MAX,
            give_up_ms: DAY,
            out_backoff_ms: (5_000, 15 * MINUTE),
            out_tries: u32::MAX,
            park_after_ms: HOUR,
            keep_parked_ms: 30 * DAY,
            hold_max_ms: 2 * DAY,
            flush_budget_ms: MINUTE,
            flush_poll_ms: 500,
            gone_after_ms: MINUTE,
            unknown_after_ms: 30 * MINUTE,
            comments: true,
            mail: true,
            accounting: true,
            access: Default::default(),
            comment_interval_ms: 30_000,
            closed_keep_ms: 7 * DAY,
            high_percent: 92,
            low_percent: 85,
            pin_horizon_ms: DAY,
            keep_names_ms: 7 * DAY,
            pinned_percent_per_user: 25,
            prestage: Vec::new(),
            local_time: false,
        }
    }
}
