//! `forebay cluster drive`: lists, adds, drains and removes drives.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::cluster::drive::{Add, Drain, List, Remove};
use forebay_admin::replies::cluster::DriveDetails;
use forebay_types::DriveId;
use forebay_wire::map::DriveClass;

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    List(List),
    Add(Add),
    Drain(Drain),
    Remove(Remove),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::List(list) => output.show(connection.perform(&list).await?, |drives| as_text(drives)),
        Command::Add(add) => output.show(connection.perform(&add).await?, |added| {
            let names: Vec<String> = added.iter().map(|drive| DriveId(drive.id).to_string()).collect();
            let effect = match add.class {
                DriveClass::Hot => "New data is written there once the host has opened them",
                DriveClass::Warm => "Idle data moves there with 'forebay fs tier policy set --warm-after'",
            };
            format!("added: {}. {effect}", names.join(", "))
        }),
        Command::Drain(drain @ Drain { drive, cancel, .. }) => {
            output.show(connection.perform(&drain).await?, |_| match cancel {
                true => format!("{drive} is back in service"),
                false => format!(
                    "{drive} is being drained: it gets no new data, and its chunks stay readable while they move to \
                     other drives. 'forebay cluster drive list' shows when it is empty"
                ),
            })
        }
        Command::Remove(remove) => output.show(connection.perform(&remove).await?, |_| {
            format!("removed {}; drop its --drive option before forebayd next starts", remove.drive)
        }),
    }
    Ok(())
}

fn as_text(drives: &[DriveDetails]) -> String {
    let heading = [
        "DRIVE", "HOST", "STATE", "SIZE", "LIVE", "FREE", "CHUNKS", "CORRUPT", "WRITE", "READ", "UUID", "CLASS", "PATH",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    let mut failures = Vec::new();
    let known = |value: Option<String>| value.unwrap_or_else(|| "-".into());
    let milliseconds = |us: u64| format!("{:.1} ms", us as f64 / 1000.0);
    for drive in drives {
        let id = DriveId(drive.id);
        rows.push(vec![
            id.to_string(),
            drive.host.clone().unwrap_or_default(),
            drive.state.clone(),
            bytes(drive.capacity_bytes),
            known(drive.live_bytes.map(bytes)),
            known(drive.free_bytes.map(bytes)),
            known(drive.chunks.map(|n| n.to_string())),
            known(drive.corrupt_chunks.map(|n| n.to_string())),
            known(drive.write_us.map(milliseconds)),
            known(drive.read_us.map(milliseconds)),
            drive.uuid.clone(),
            drive.class.to_string(),
            known(drive.path.clone()),
        ]);
        failures.extend(drive.failure.iter().filter(|text| !text.is_empty()).map(|text| format!("{id}: {text}")));
    }
    let mut text = table(&rows);
    if !failures.is_empty() {
        text += &format!("\n\n{}", failures.join("\n"));
    }
    text
}
