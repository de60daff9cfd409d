//! `forebay cluster set`: shows and changes the cluster's settings.

use forebay_admin::operations::Connection;
use forebay_admin::operations::cluster::settings::Configure;

use crate::output::{Output, bytes};

pub async fn run(connection: &Connection, configure: &Configure, output: &Output) -> anyhow::Result<()> {
    output.show(connection.perform(configure).await?, |settings| {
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
        let paused: Vec<String> = settings.paused.iter().map(ToString::to_string).collect();
        format!(
            "rebuild-delay  {} s\nrebuild-rate   {}/s on each host\nscrub-every    {every}\nscrub-rate     {}/s on each host\npack-rate      {}/s on each host\nbalance-above  {above}\nspare          {spare}\nec             {}\npaused         {}",
            settings.rebuild_delay_ms / 1000,
            bytes(settings.rebuild_bytes_per_sec),
            bytes(settings.scrub_bytes_per_sec),
            bytes(settings.pack_bytes_per_sec),
            settings.geometry,
            if paused.is_empty() { "nothing".to_owned() } else { paused.join(", ") }
        )
    });
    Ok(())
}
