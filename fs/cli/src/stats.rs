//! `forebay stats`: the hosts' counters since they started, with totals and ratios.

pub(crate) mod rates;

use forebay_admin::operations::Connection;
use forebay_admin::operations::cluster::stats::{CLIENT_REQUESTS, HOST_REQUESTS, STORE_WRITTEN_BYTES, Show};
use forebay_admin::replies::cluster::{Counters, HostCounters};
use forebay_wire::stats;

use crate::output::{Output, bytes, table};

pub async fn run(connection: &Connection, verbose: bool, output: &Output) -> anyhow::Result<()> {
    output.show(connection.perform(&Show {}).await?, |counters| as_text(counters, verbose));
    Ok(())
}

fn as_text(all: &Counters, verbose: bool) -> String {
    let ratio = |ratio: Option<f64>| ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
    let heading =
        ["HOST", "UP", "FROM CLIENTS", "FROM HOSTS", "LOG FLUSHES", "PUT", "WRITTEN", "AMPLIFICATION", "MEMORY"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for HostCounters { name, counts, store_write_amplification, .. } in &all.hosts {
        let Some(counts) = counts else {
            rows.push(vec![name.clone(), "does not answer".into()]);
            continue;
        };
        let get = |name: &str| counts.get(name).copied().unwrap_or(0);
        rows.push(vec![
            name.clone(),
            format!("{} s", get(stats::UPTIME_MS) / 1000),
            get(CLIENT_REQUESTS).to_string(),
            get(HOST_REQUESTS).to_string(),
            get(stats::STORE_LOG_FLUSHES).to_string(),
            bytes(get(stats::STORE_PUT_BYTES)),
            bytes(get(STORE_WRITTEN_BYTES)),
            ratio(store_write_amplification.flatten()),
            bytes(get(stats::MEMORY_BYTES)),
        ]);
    }
    let mut text = table(&rows);
    text += &format!(
        "\n\nall hosts: {} bytes written to metadata stores for each byte put",
        ratio(all.store_write_amplification)
    );
    text += &format!(
        "\nall hosts: {} bytes copied on drives for each byte written to them",
        ratio(all.drive_copied_per_written)
    );
    if verbose {
        let mut rows = vec![["COUNT", "ALL HOSTS"].map(str::to_owned).to_vec()];
        rows.extend(all.total.iter().map(|(name, value)| vec![name.to_owned(), value.to_string()]));
        text += &format!("\n\n{}", table(&rows));
    }
    let silent = all.hosts.iter().filter_map(|host| Some((&host.name, host.error.as_ref()?)));
    text + &silent.map(|(name, reason)| format!("\n{name}: {reason}")).collect::<String>()
}

#[cfg(test)]
#[path = "stats_tests.rs"]
mod tests;
