//! `forebay fs snapshot`: takes, lists, deletes, restores and uploads snapshots.

use chrono::DateTime;
use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::snapshot::upload::Upload;
use forebay_admin::operations::snapshot::{Create, Delete, List, Restore};
use forebay_admin::replies::filesystems::{ListedSnapshot, Snapshot};
use forebay_wire::snapshot::DIRECTORY;

use super::snapshot_schedule;
use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    Create(Create),
    List(List),
    Delete(Delete),
    Restore(Restore),
    /// Take snapshots at an interval, and delete the old ones.
    #[command(subcommand)]
    Schedule(snapshot_schedule::Command),
    Upload(Upload),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Create(create) => {
            output.show(connection.perform(&create).await?, |Snapshot { filesystem, name, .. }| {
                format!("took snapshot '{name}' of filesystem '{filesystem}'; mounts show it as {DIRECTORY}/{name}")
            })
        }
        Command::List(list) => output.show(connection.perform(&list).await?, |all| as_text(&list.fs, all)),
        Command::Delete(delete) => {
            output.show(connection.perform(&delete).await?, |Snapshot { filesystem, name, .. }| {
                format!(
                    "deleted snapshot '{name}' of filesystem '{filesystem}'; the drives free its space within minutes"
                )
            })
        }
        Command::Restore(restore) => output
            .show(connection.perform(&restore).await?, |Snapshot { filesystem, name, .. }| {
                format!("restored filesystem '{filesystem}' to snapshot '{name}'")
            }),
        Command::Schedule(command) => snapshot_schedule::run(connection, command, output).await?,
        Command::Upload(upload) => {
            let done = connection.perform(&upload).await?;
            let (files, all, sent) = (done.files, bytes(done.bytes), bytes(done.uploaded_bytes));
            connection.frontend.notice(&format!("uploaded: {files} files, {all} ({sent} sent)"));
            output.print_line(&done, || done.locator.clone());
        }
    }
    Ok(())
}

fn as_text(fs: &str, all: &[ListedSnapshot]) -> String {
    if all.is_empty() {
        return format!("no snapshot yet: take one with 'forebay fs snapshot create {fs} NAME'");
    }
    let mut rows = vec![["ID", "NAME", "TIME", "STATE", "SCHEDULE", "EXCLUSIVE", "JOBS"].map(str::to_owned).to_vec()];
    for ListedSnapshot { snapshot, state, schedule, exclusive_bytes, jobs } in all {
        let time = DateTime::from_timestamp(snapshot.time_s, 0);
        let jobs: Vec<String> = jobs.iter().map(u32::to_string).collect();
        rows.push(vec![
            snapshot.id.to_string(),
            snapshot.name.clone(),
            time.map_or_else(|| "-".into(), |time| time.format("%Y-%m-%dT%H:%M:%SZ").to_string()),
            state.clone(),
            schedule.clone().unwrap_or_else(|| "-".into()),
            bytes(*exclusive_bytes),
            if jobs.is_empty() { "-".into() } else { jobs.join(",") },
        ]);
    }
    table(&rows)
}
