//! `forebay fs tier policy`: sets, shows and clears a filesystem's tiering policy.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::tier::policy::{Clear, Set, Show};
use forebay_admin::replies::tiers::{Policy, PolicyPass};
use forebay_client::wall_clock;
use forebay_directive::{print_duration, print_size};

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    Set(Set),
    Show(Show),
    Clear(Clear),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let (policy, fs) = match command {
        Command::Set(set) => (connection.perform(&set).await?, set.fs),
        Command::Show(show) => (connection.perform(&show).await?, show.fs),
        Command::Clear(clear) => (connection.perform(&clear).await?, clear.fs),
    };
    output
        .print(&policy, || policy.as_ref().map_or_else(|| format!("filesystem '{fs}' has no tiering policy"), as_text));
    Ok(())
}

fn as_text(policy: &Policy) -> String {
    let never = || "never".to_owned();
    let absence = if policy.warm_after_s.is_some() { "none" } else { "detached" };
    let mut rows = vec![
        ("tier", policy.tier.clone().unwrap_or_else(|| format!("({absence}, so nothing is evicted)"))),
        ("move-after", policy.move_after_s.map_or_else(never, print_duration)),
        ("min-size", print_size(policy.min_size_bytes)),
        ("high", policy.high_percent.map_or_else(never, |high| format!("{high}%"))),
    ];
    rows.splice(1..1, policy.warm_after_s.map(|after_s| ("warm-after", print_duration(after_s))));
    rows.extend(policy.low_percent.map(|low| ("low", format!("{low}%"))));
    rows.extend(policy.paths.is_empty().then(|| ("path", "/".to_owned())));
    rows.extend(policy.paths.iter().map(|path| ("path", path.escape_debug().to_string())));
    if let Some(PolicyPass { time_s, files, bytes: evicted, warm_files, warm_bytes, error }) = policy.last_pass.clone()
    {
        let ago_s = wall_clock().secs.saturating_sub(time_s).max(0) as u64;
        let ago = print_duration(if ago_s < 120 { ago_s } else { ago_s / 60 * 60 });
        let done = match warm_bytes {
            0 => format!("evicted {files} files, {}", bytes(evicted)),
            _ => format!("moved {warm_files} files, {}, to the warm drives", bytes(warm_bytes)),
        };
        rows.push(("last pass", format!("{done}, {ago} ago")));
        rows.extend(error.map(|error| ("error", error.replace(char::is_control, "?"))));
    }
    let rows: Vec<_> = rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect();
    table(&rows)
}
