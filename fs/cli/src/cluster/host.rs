//! `forebay cluster host`: lists, adds, drains and removes storage hosts.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::cluster::host::{Add, Drain, List, OkToStop, Remove, Set, SetAddress};
use forebay_admin::replies::cluster::HostDrain;
use forebay_admin::status::Host;

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    List(List),
    Add(Add),
    Set(Set),
    SetAddress(SetAddress),
    OkToStop(OkToStop),
    Drain(Drain),
    Remove(Remove),
}

fn list(hosts: &[Host]) -> String {
    let heading = ["HOST", "ADDRESS", "STATE", "DRIVES", "SIZE", "FREE", "LEADS", "VERSION", "CLOCK", "RACK"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for host in hosts {
        let notes =
            [(host.draining, ", draining"), (host.slow, ", slow"), (host.up && host.error.is_some(), ", no reply")];
        let notes: String = notes.iter().filter(|(applies, _)| *applies).map(|(_, note)| *note).collect();
        rows.push(vec![
            host.name.clone(),
            host.address.clone(),
            format!("{}{notes}", if host.up { "Up" } else { "Down" }),
            host.drives.to_string(),
            bytes(host.capacity_bytes),
            host.free_bytes.map_or_else(|| "-".into(), bytes),
            host.leads.map_or_else(|| "-".into(), |shards| shards.to_string()),
            host.version.clone().unwrap_or_else(|| "-".into()),
            host.clock_offset_ms.map_or_else(|| "-".into(), |offset| format!("{offset:+} ms")),
            host.rack.clone().unwrap_or_else(|| "-".into()),
        ]);
    }
    table(&rows)
}

/// Runs the command and returns the exit code.
pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<u8> {
    match command {
        Command::List(operation) => output.show(connection.perform(&operation).await?, |hosts| list(hosts)),
        Command::Add(add) => output.show(connection.perform(&add).await?, |added| {
            let names: Vec<&str> = added.iter().map(|host| host.name.as_str()).collect();
            format!(
                "added: {}. New data is written there from now on, and metadata replicas move there gradually \
                 (see 'forebay status -v')",
                names.join(", ")
            )
        }),
        Command::Set(set) => output.show(connection.perform(&set).await?, |set| match &set.rack {
            Some(rack) => {
                format!("in rack {rack}: {}. 'forebay status' shows which racks may fail", set.names.join(", "))
            }
            None => format!("in no rack: {}", set.names.join(", ")),
        }),
        Command::SetAddress(set) => output.show(connection.perform(&set).await?, |hosts| {
            let moved: String =
                hosts.iter().map(|host| format!("host {} is at {}\n", host.name, host.address)).collect();
            moved + "Update the host lists in site.toml and in fstab"
        }),
        Command::OkToStop(check) => {
            let (reply, name) = (connection.perform(&check).await?, &check.name);
            let kind = if check.rack { "rack" } else { "host" };
            output.print_line(&reply, || match reply.ok {
                true => format!("{kind} {name} may be stopped"),
                false => format!("{kind} {name} must not be stopped now: {}", reply.reasons.join("; ")),
            });
            return Ok(u8::from(!reply.ok));
        }
        Command::Drain(drain) => output.show(connection.perform(&drain).await?, drain_text),
        Command::Remove(remove) => output
            .show(connection.perform(&remove).await?, |host| format!("removed host {}; stop its forebayd", host.name)),
    }
    Ok(0)
}

fn drain_text(HostDrain { name, draining, writable_geometry, lacks_hosts }: &HostDrain) -> String {
    if !draining {
        return format!("host {name} is back in service");
    }
    format!(
        "host {name} is being drained: it gets no new data, and its metadata replicas and chunks move to other hosts. \
         Its data is read from there until it has moved. New data is written {}. 'forebay status' shows when it is \
         drained{}",
        writable_geometry.as_deref().unwrap_or("once enough hosts are up"),
        if *lacks_hosts { "; too few other hosts are up to take its metadata replicas" } else { "" }
    )
}
