//! `forebay fs snapshot schedule`: takes snapshots at an interval.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::snapshot::schedule::{List, Remove, Set};
use forebay_admin::replies::filesystems::Schedule;
use forebay_directive::print_duration;

use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    Set(Set),
    List(List),
    Remove(Remove),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Set(set) => output.show(connection.perform(&set).await?, |Schedule { name, every_s, keep }| {
            format!(
                "schedule '{name}' takes a snapshot of '{}' every {}, and keeps {keep}",
                set.fs,
                print_duration(*every_s)
            )
        }),
        Command::List(list) => output.show(connection.perform(&list).await?, |all| {
            if all.is_empty() {
                return "no schedule yet: add one with 'forebay fs snapshot schedule set'".into();
            }
            let mut rows = vec![["NAME", "EVERY", "KEEP"].map(str::to_owned).to_vec()];
            rows.extend(
                all.iter().map(|one| vec![one.name.clone(), print_duration(one.every_s), one.keep.to_string()]),
            );
            table(&rows)
        }),
        Command::Remove(remove) => output.show(connection.perform(&remove).await?, |schedule| {
            format!("removed schedule '{}'; its snapshots stay", schedule.name)
        }),
    }
    Ok(())
}
