//! Shows and changes the cluster's settings.

use clap::Args;
use forebay_types::Geometry;
use forebay_wire::cluster::AdminRequest;
use forebay_wire::details::BackgroundWork;
use forebay_wire::map::Settings;

use crate::operations::{Connection, Operation, invalid, values};
use crate::replies::cluster as replies;

/// Show or change the erasure code, and the settings for rebuild, scrub, balancing and rewrites.
#[derive(Args)]
pub struct Configure {
    /// How long a drive or host may be down before its chunks are rebuilt elsewhere, such as 10m.
    #[arg(long, value_name = "TIME", value_parser = millis)]
    pub rebuild_delay: Option<u64>,
    /// Maximum rebuild rate per host and second, such as 200MiB. It drops while drives are busy.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub rebuild_rate: Option<u64>,
    /// Time between scrubs of a host's drives, such as 14d, or never.
    #[arg(long, value_name = "TIME", value_parser = millis_or_never)]
    pub scrub_every: Option<u64>,
    /// Maximum scrub rate per host and second. It drops while drives are busy.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub scrub_rate: Option<u64>,
    /// Maximum rate of defragmentation and stripe rewrites per host and second. It drops while drives are busy.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub pack_rate: Option<u64>,
    /// Move chunks to a drive that is emptier by this share of its size, such as 10%, or never.
    #[arg(long, value_name = "PERCENT", value_parser = percent_or_never)]
    pub balance_above: Option<u8>,
    /// Share of each drive reserved for rebuilds, such as 17% to cover one host of six, or none. Writes fail with
    /// ENOSPC when only this reserve is left.
    #[arg(long, value_name = "PERCENT", value_parser = percent_or_none)]
    pub spare: Option<u8>,
    /// Widen the erasure code, such as to 8+2. Existing data is converted in the background. Neither number can be
    /// lowered again.
    #[arg(long, value_name = "K+M")]
    pub ec: Option<Geometry>,
    /// Pause background work: balance, rewrite or scrub. May be repeated.
    #[arg(long, value_name = "WORK", value_delimiter = ',')]
    pub pause: Vec<BackgroundWork>,
    /// Resume it. May be repeated.
    #[arg(long, value_name = "WORK", value_delimiter = ',')]
    pub resume: Vec<BackgroundWork>,
}

impl Operation for Configure {
    type Reply = replies::Settings;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        if let Some(both) = self.pause.iter().find(|work| self.resume.contains(work)) {
            return Err(invalid(format!("--pause and --resume both name {both}: leave out one of them")));
        }
        let pauses = self.pause.iter().map(|work| (*work, true)).chain(self.resume.iter().map(|work| (*work, false)));
        let pauses: Vec<(BackgroundWork, bool)> = pauses.collect();
        let known = cluster.current_map().await?.settings;
        let settings = Settings {
            rebuild_delay_ms: self.rebuild_delay.unwrap_or(known.rebuild_delay_ms),
            rebuild_bytes_per_sec: self.rebuild_rate.unwrap_or(known.rebuild_bytes_per_sec),
            scrub_every_ms: self.scrub_every.unwrap_or(known.scrub_every_ms),
            scrub_bytes_per_sec: self.scrub_rate.unwrap_or(known.scrub_bytes_per_sec),
            pack_bytes_per_sec: self.pack_rate.unwrap_or(known.pack_bytes_per_sec),
            balance_above_percent: self.balance_above.unwrap_or(known.balance_above_percent),
            spare_percent: self.spare.unwrap_or(known.spare_percent),
        };
        if settings != known {
            super::change(&cluster, AdminRequest::Configure(settings), "Configure").await?;
        }
        if !pauses.is_empty() {
            super::change(&cluster, AdminRequest::SetPaused(pauses), "SetPaused").await?;
        }
        // Last, because it cannot be undone, and the other options may be meant for the conversion.
        if let Some(code) = self.ec {
            super::change(&cluster, AdminRequest::SetGeometry(code), "SetGeometry").await?;
        }
        Ok(replies::Settings {
            geometry: cluster.current_map().await?.geometry.to_string(),
            paused: cluster.details().await?.paused.into_iter().collect(),
            rebuild_delay_ms: settings.rebuild_delay_ms,
            rebuild_bytes_per_sec: settings.rebuild_bytes_per_sec,
            scrub_every_ms: settings.scrub_every_ms,
            scrub_bytes_per_sec: settings.scrub_bytes_per_sec,
            pack_bytes_per_sec: settings.pack_bytes_per_sec,
            balance_above_percent: settings.balance_above_percent,
            spare_percent: settings.spare_percent,
        })
    }
}

fn percent_or_never(text: &str) -> Result<u8, String> {
    percent_or(text, "never")
}

fn percent_or_none(text: &str) -> Result<u8, String> {
    percent_or(text, "none")
}

fn percent_or(text: &str, zero: &str) -> Result<u8, String> {
    let number = || text.trim_suffix('%').trim().parse().ok();
    match text {
        _ if text == zero => Ok(0),
        _ => {
            number().filter(|percent| (1..=100).contains(percent)).ok_or_else(|| format!("give 1% to 100%, or {zero}"))
        }
    }
}

fn millis_or_never(text: &str) -> Result<u64, String> {
    match text {
        "never" => Ok(0),
        text => match millis(text)? {
            0 => Err("the interval must not be zero: give a duration, or never".into()),
            every => Ok(every),
        },
    }
}

fn millis(text: &str) -> Result<u64, String> {
    Ok(values::duration(text)? * 1000)
}
