//! `forebay fs`: manages filesystems and moves data between tiers.

mod export;
mod location;
mod purge;
mod quota;
mod settings;
mod show;
mod snapshot;
mod snapshot_schedule;
mod tier;

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access::rules::FILESYSTEM;
use forebay_admin::operations::filesystem::delete::Delete;
use forebay_admin::operations::filesystem::forget_node::ForgetNode;
use forebay_admin::operations::filesystem::purge::Usage;
use forebay_admin::operations::filesystem::settings::{Create, Rewrap, Update};
use forebay_admin::operations::filesystem::show::{List, Show};
use forebay_admin::operations::snapshot::clone::CloneSnapshot;
use forebay_admin::operations::snapshot::download::{Download, TIER};
use forebay_admin::operations::tier::transfer::{Collect, Evict, Import, Recall};
use forebay_admin::replies::tiers::{Collected, Moved};

use self::tier::policy;
use crate::output::{Output, bytes};

#[derive(Subcommand)]
pub enum Command {
    Create(Create),
    Update(Update),
    Delete(Delete),
    List(List),
    Show(Show),
    ForgetNode(ForgetNode),
    /// Manage the export rules, which say what credentials may use a filesystem.
    #[command(subcommand)]
    Access(crate::access::rules::Command<FILESYSTEM>),
    /// Manage groups of filesystems, which share export rules and defaults.
    #[command(subcommand)]
    Group(crate::access::group::Command),
    Rewrap(Rewrap),
    /// Show which master key each encrypted filesystem and upload needs.
    Keys(crate::uploads::keys::Arguments),
    /// Manage snapshots and their schedules.
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    Clone(CloneSnapshot),
    Download(Download),
    /// Manage cold tiers and the tiering policy.
    #[command(subcommand)]
    Tier(TierCommand),
    /// Manage quotas for users, groups, directories and jobs.
    #[command(subcommand)]
    Quota(quota::Command),
    Usage(Usage),
    /// Purge unused files, and restore them.
    #[command(subcommand)]
    Purge(purge::Command),
    Import(Import),
    /// Copy files to a URL of an attached tier, under their own names, with a manifest and a marker.
    Export(export::Arguments),
    Recall(Recall),
    Evict(Evict),
}

#[derive(Subcommand)]
pub enum TierCommand {
    #[command(flatten)]
    Store(tier::Command),
    /// Evict unused data automatically.
    #[command(subcommand)]
    Policy(policy::Command),
    /// The same as 'forebay fs recall'.
    Fetch(Recall),
    /// The same as 'forebay fs evict'.
    Release(Evict),
    Collect(Collect),
    /// Show whether files on a mount are hot, warm or cold. Needs no cluster key.
    Location(location::Arguments),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Create(create) => output.show(connection.perform(&create).await?, settings::created),
        Command::Update(update) => output.show(connection.perform(&update).await?, settings::updated),
        Command::Delete(delete) => output.show(connection.perform(&delete).await?, |fs| {
            format!("deleted filesystem '{}'; the drives free its space within minutes", fs.name)
        }),
        Command::ForgetNode(forget) => output
            .show(connection.perform(&forget).await?, |done| format!("nothing waits for node {} any more", done.node)),
        Command::List(list) => output.show(connection.perform(&list).await?, |all| show::list(all)),
        Command::Show(show) => output.show(connection.perform(&show).await?, show::details),
        Command::Access(command) => crate::access::rules::run(connection, command, output).await?,
        Command::Group(command) => crate::access::group::run(connection, command, output).await?,
        Command::Keys(arguments) => crate::uploads::keys::show(connection, arguments, output).await?,
        Command::Rewrap(rewrap) => output.show(connection.perform(&rewrap).await?, settings::rewrapped),
        Command::Snapshot(command) => snapshot::run(connection, command, output).await?,
        Command::Clone(clone) => output.show(connection.perform(&clone).await?, |fs| {
            format!("created filesystem '{}' from snapshot '{}' of '{}'", fs.name, fs.snapshot, fs.filesystem)
        }),
        Command::Download(download) => {
            let fs = connection.perform(&download).await?;
            let (name, files, size) = (&fs.name, fs.files, bytes(fs.bytes));
            output
                .print_line(&fs, || format!("filesystem '{name}' is ready: {files} files, {size} in tier '{}'", TIER));
            output.warn(fs.warning);
        }
        Command::Tier(TierCommand::Store(command)) => tier::run(connection, command, output).await?,
        Command::Tier(TierCommand::Policy(command)) => policy::run(connection, command, output).await?,
        Command::Tier(TierCommand::Collect(collect)) => output.show(connection.perform(&collect).await?, collected),
        Command::Tier(TierCommand::Location(arguments)) => location::run(&arguments, output)?,
        Command::Quota(command) => quota::run(connection, command, output).await?,
        Command::Usage(usage) => output.show(connection.perform(&usage).await?, purge::usage),
        Command::Purge(command) => purge::run(connection, command, output).await?,
        Command::Import(import) => output.show(connection.perform(&import).await?, moved("imported")),
        Command::Export(arguments) => {
            output.show(connection.perform(&arguments.resolve(connection).await?).await?, moved("exported"))
        }
        Command::Recall(recall) | Command::Tier(TierCommand::Fetch(recall)) => {
            output.show(connection.perform(&recall).await?, moved("recalled"))
        }
        Command::Evict(evict) | Command::Tier(TierCommand::Release(evict)) => {
            output.show(connection.perform(&evict).await?, moved("evicted"))
        }
    }
    Ok(())
}

fn moved(verb: &'static str) -> impl Fn(&Moved) -> String {
    move |done| {
        let summary =
            format!("{verb}: {} files, {} ({} moved)", done.files, bytes(done.bytes), bytes(done.moved_bytes));
        let others = done
            .others_files
            .filter(|files| *files > 0)
            .map(|files| format!("; {files} files of other users stay as they are"));
        let summary = summary + &others.unwrap_or_default();
        done.left_out.iter().flatten().fold(summary, |text, entries| format!("{text}\n{entries}"))
    }
}

fn collected(done: &Collected) -> String {
    let verb = if done.dry_run { "would delete" } else { "deleted" };
    let (deleted, kept) = (bytes(done.deleted_bytes), bytes(done.kept_bytes));
    let summary = format!("{verb}: {} objects, {deleted}; kept: {}, {kept}", done.deleted_objects, done.kept_objects);
    match (done.compacted_objects, if done.dry_run { "would compact" } else { "compacted" }) {
        (0, _) => summary,
        (objects, verb) => {
            format!("{verb}: {objects} objects with {} of live data\n{summary}", bytes(done.copied_bytes))
        }
    }
}
