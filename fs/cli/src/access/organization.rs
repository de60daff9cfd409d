//! `forebay org`.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access::organization::{Delete, EXISTING, List, NEW, Set};
use forebay_admin::replies::access::{Organization, OrganizationCapacity};

use super::print_applied;
use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    /// Create an organization.
    Create(Set<NEW>),
    /// Change an organization's capacity.
    Update(Set<EXISTING>),
    List(List),
    Delete(Delete),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let show = |it: OrganizationCapacity| {
        output.print_line(&it, || format!("organization '{}' has a capacity of {}", it.name, bytes(it.capacity_bytes)))
    };
    match command {
        Command::Create(create) => show(connection.perform(&create).await?),
        Command::Update(update) => show(connection.perform(&update).await?),
        Command::List(list) => output.show(connection.perform(&list).await?, |all| text_of(all)),
        Command::Delete(delete) => print_applied(
            output,
            &connection.perform(&delete).await?,
            format!("deleted organization '{}'", delete.name),
        ),
    }
    Ok(())
}

fn text_of(all: &[Organization]) -> String {
    if all.is_empty() {
        return "everything is in the organization root: create another with 'forebay org create'".into();
    }
    let mut rows = vec![["NAME", "CAPACITY", "ALLOCATED", "HOT", "FILESYSTEMS"].map(str::to_owned).to_vec()];
    rows.extend(all.iter().map(|it| {
        let names: Vec<&str> = it.filesystems.iter().map(|fs| fs.name.as_str()).collect();
        vec![
            it.name.clone(),
            bytes(it.capacity_bytes),
            bytes(it.allocated_bytes),
            it.hot_bytes.map_or_else(|| "-".into(), bytes),
            names.join(", "),
        ]
    }));
    table(&rows)
}
