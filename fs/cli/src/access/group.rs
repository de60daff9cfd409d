//! `forebay fs group`: filesystems that share export rules and defaults.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access::group::{Create, Delete, List, Update};
use forebay_admin::operations::access::rules::GROUP;
use forebay_admin::replies::access::Group;
use forebay_directive::print_duration;

use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    Create(Create),
    Update(Update),
    List(List),
    Delete(Delete),
    /// Manage a group's export rules. They apply to each of its filesystems, after that one's own.
    #[command(subcommand)]
    Access(super::rules::Command<GROUP>),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let one = |group: &Group| text_of(std::slice::from_ref(group));
    match command {
        Command::Create(create) => output.show(connection.perform(&create).await?, one),
        Command::Update(update) => output.show(connection.perform(&update).await?, one),
        Command::List(list) => output.show(connection.perform(&list).await?, |all| text_of(all)),
        Command::Delete(delete) => {
            output.print_line(&connection.perform(&delete).await?, || format!("deleted group '{}'", delete.name))
        }
        Command::Access(command) => super::rules::run(connection, command, output).await?,
    }
    Ok(())
}

fn text_of(all: &[Group]) -> String {
    if all.is_empty() {
        return "no group yet: create one with 'forebay fs group create'".into();
    }
    let mut rows =
        vec![["NAME", "ORG", "COMPRESSION", "ENCRYPT", "MOVE AFTER", "FILESYSTEMS"].map(str::to_owned).to_vec()];
    rows.extend(all.iter().cloned().map(|it| {
        let (encrypt, age) =
            (if it.encrypt { "yes" } else { "no" }, it.move_after_s.map_or("never".into(), print_duration));
        vec![it.name, it.organization, it.compression, encrypt.into(), age, it.filesystems.join(", ")]
    }));
    table(&rows)
}
