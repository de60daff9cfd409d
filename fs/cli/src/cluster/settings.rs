//! `forebay cluster set`: shows and changes the cluster's settings.

use anyhow::bail;
use clap::Args;
use forebay_admin::replies::cluster as replies;
use forebay_directive::{parse_duration_s, parse_size_bytes};
use forebay_wire::cluster::{AdminRequest, ClusterReply};
use forebay_wire::map::Settings;

use crate::connect::Connection;
use crate::output::{Output, bytes};

#[derive(Args)]
pub struct Wanted {
    /// How long a drive or host may be down before its chunks are rebuilt elsewhere, such as 10m.
    #[arg(long, value_name = "TIME", value_parser = millis)]
    rebuild_delay: Option<u64>,
    /// Maximum rebuild rate per host and second, such as 200MiB. It drops while drives are busy.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    rebuild_rate: Option<u64>,
    /// Time between scrubs of a host's drives, such as 14d, or never.
    #[arg(long, value_name = "TIME", value_parser = millis_or_never)]
    scrub_every: Option<u64>,
    /// Maximum scrub rate per host and second. It drops while drives are busy.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    scrub_rate: Option<u64>,
    /// Maximum defragmentation rate per host and second. It drops while drives are busy.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pack_rate: Option<u64>,
    /// Move chunks to a drive that is emptier by this share of its size, such as 10%, or never.
    #[arg(long, value_name = "PERCENT", value_parser = percent_or_never)]
    balance_above: Option<u8>,
    /// Share of each drive reserved for rebuilds, such as 17% to cover one host of six, or none. Writes fail with
    /// ENOSPC when only this reserve is left.
    #[arg(long, value_name = "PERCENT", value_parser = percent_or_none)]
    spare: Option<u8>,
}

fn percent_or_never(text: &str) -> Result<u8, String> {
    percent_or(text, "never")
}

fn percent_or_none(text: &str) -> Result<u8, String> {
    percent_or(text, "none")
}

fn percent_or(text: &str, zero: &str) -> Result<u8, String> {
    let number = || text.strip_suffix('%').unwrap_or(text).trim().parse().ok();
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
    Ok(parse_duration_s(text).map_err(|error| error.to_string())? * 1000)
}

fn size(text: &str) -> Result<u64, String> {
    parse_size_bytes(text).map_err(|error| error.to_string())
}

pub async fn run(connection: &Connection, wanted: Wanted, output: &Output) -> anyhow::Result<()> {
    let cluster = connection.cluster()?;
    let known = cluster.current_map().await?.settings;
    let settings = Settings {
        rebuild_delay_ms: wanted.rebuild_delay.unwrap_or(known.rebuild_delay_ms),
        rebuild_bytes_per_sec: wanted.rebuild_rate.unwrap_or(known.rebuild_bytes_per_sec),
        scrub_every_ms: wanted.scrub_every.unwrap_or(known.scrub_every_ms),
        scrub_bytes_per_sec: wanted.scrub_rate.unwrap_or(known.scrub_bytes_per_sec),
        pack_bytes_per_sec: wanted.pack_rate.unwrap_or(known.pack_bytes_per_sec),
        balance_above_percent: wanted.balance_above.unwrap_or(known.balance_above_percent),
        spare_percent: wanted.spare.unwrap_or(known.spare_percent),
    };
    if settings != known {
        let ClusterReply::Done { .. } = cluster.administer(AdminRequest::Configure(settings)).await? else {
            bail!("unexpected reply from the cluster to Configure");
        };
    }
    let value = replies::Settings {
        rebuild_delay_ms: settings.rebuild_delay_ms,
        rebuild_bytes_per_sec: settings.rebuild_bytes_per_sec,
        scrub_every_ms: settings.scrub_every_ms,
        scrub_bytes_per_sec: settings.scrub_bytes_per_sec,
        pack_bytes_per_sec: settings.pack_bytes_per_sec,
        balance_above_percent: settings.balance_above_percent,
        spare_percent: settings.spare_percent,
    };
    output.print(&value, || {
        let every = match settings.scrub_every_ms {
            0 => "never".to_owned(),
            every => format!("{} s", every / 1000),
        };
        let percent = |percent, zero: &str| match percent {
            0 => zero.to_owned(),
            percent => format!("{percent} %"),
        };
        let above = percent(settings.balance_above_percent, "never");
        let spare = percent(settings.spare_percent, "none");
        format!(
            "rebuild-delay  {} s\nrebuild-rate   {}/s on each host\nscrub-every    {every}\nscrub-rate     {}/s on each host\npack-rate      {}/s on each host\nbalance-above  {above}\nspare          {spare}",
            settings.rebuild_delay_ms / 1000,
            bytes(settings.rebuild_bytes_per_sec),
            bytes(settings.scrub_bytes_per_sec),
            bytes(settings.pack_bytes_per_sec)
        )
    });
    Ok(())
}
