//! `forebay fs tier`: cold tiers of filesystems.

pub mod policy;

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::tier::attach::{Adopt, Attach, Check, Update};
use forebay_admin::operations::tier::{Detach, List, Usage};
use forebay_admin::replies::tiers::TierUsage;
use forebay_wire::store::{StoreReport, Trial};

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    Attach(Attach),
    Update(Update),
    Check(Check),
    Adopt(Adopt),
    Detach(Detach),
    Usage(Usage),
    List(List),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Attach(attach) => {
            let tier = connection.perform(&attach).await?;
            output.print(&tier, || text(format!("tier '{}' attached: {}", tier.name, tier.url), &tier.report));
            output.warn(tier.warning.flatten());
        }
        Command::Update(update) => output.show(connection.perform(&update).await?, |tier| {
            text(format!("tier '{}' updated: {}", tier.name, tier.url), &tier.report)
        }),
        Command::Check(check) => output.show(connection.perform(&check).await?, |tier| {
            text(format!("tier '{}': {}", tier.name, tier.url), &tier.report)
        }),
        Command::Adopt(adopt) => output.show(connection.perform(&adopt).await?, |tier| {
            text(format!("adopted {} as tier '{}' of filesystem '{}'", tier.url, tier.name, adopt.fs), &tier.report)
        }),
        Command::Usage(usage) => output.show(connection.perform(&usage).await?, |tiers| usage_text(&usage.fs, tiers)),
        Command::Detach(detach) => {
            output.show(connection.perform(&detach).await?, |tier| format!("tier '{}' detached", tier.name))
        }
        Command::List(list) => output.show(connection.perform(&list).await?, |tiers| match &tiers[..] {
            [] => format!("filesystem '{}' has no cold tier", list.fs),
            all => table(&all.iter().map(|tier| vec![tier.name.clone(), tier.url.clone()]).collect::<Vec<_>>()),
        }),
    }
    Ok(())
}

/// Returns a heading and, below it, the report as a table.
fn text(heading: String, report: &StoreReport) -> String {
    let row = |name: String, trial: &Trial, (good, bad): (&str, &str)| {
        vec![name, trial.problem.as_ref().map_or_else(|| good.to_owned(), |problem| format!("{bad}: {problem}"))]
    };
    let endpoints = report.endpoints.iter().map(|trial| row(trial.name.clone(), trial, ("up", "DOWN")));
    let features = report.features.iter().map(|trial| row(trial.name.replace('_', " "), trial, ("yes", "NO")));
    let rows: Vec<_> = endpoints.chain(features).collect();
    let heading = forebay_program::console::printable(&heading);
    if rows.is_empty() { heading } else { format!("{heading}\n{}", table(&rows)) }
}

fn usage_text(fs: &str, tiers: &[TierUsage]) -> String {
    let mut rows = vec![["ID", "NAME", "FILES", "BYTES", "EXAMPLE KEY"].map(str::to_owned).to_vec()];
    for tier in tiers {
        let name = tier.name.clone().unwrap_or_else(|| "(detached)".into());
        let key = tier.example_key.as_deref().unwrap_or_default().escape_debug().to_string();
        rows.push(vec![tier.id.to_string(), name, tier.files.to_string(), bytes(tier.bytes), key]);
    }
    let mut text = table(&rows);
    for (id, dead) in tiers.iter().map(|tier| (tier.id, tier.dead_bytes)).filter(|(_, dead)| *dead > 0) {
        let command = format!("forebay fs tier collect {fs} --compact");
        text.push_str(&format!("\nobjects in tier {id} also hold {} that nothing needs: {command}", bytes(dead)));
    }
    for TierUsage { id, .. } in tiers.iter().filter(|tier| tier.name.is_none()) {
        let command = format!("forebay fs tier attach {fs} NAME URL --id {id}");
        text.push_str(&format!("\nfiles in tier {id} are unreadable until it is attached again: {command}"));
    }
    text
}
