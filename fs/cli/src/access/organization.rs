//! `forebay org`.

use clap::{Args, Subcommand};
use forebay_admin::replies::Named;
use forebay_admin::replies::access::{Organization, OrganizationCapacity};
use forebay_admin::{organizations, status};
use forebay_wire::access::AccessChange;
use forebay_wire::cluster::AdminRequest;

use crate::connect::Connection;
use crate::fs::settings::parse_size;
use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    /// Create an organization.
    Create(Wanted),
    /// Change an organization's capacity.
    Update(Wanted),
    /// List the organizations, with their capacities and filesystems. All else is in the organization root.
    List,
    /// Delete an organization that has no filesystem. Its groups go too, and its credentials and tokens stop working.
    Delete {
        /// Its name.
        name: String,
    },
}

#[derive(Args)]
pub struct Wanted {
    /// Its name.
    name: String,
    /// The limit on the sum of its filesystems' capacities, such as 100TiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    capacity: u64,
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let (cluster, is_new) = (super::connect(connection).await?, matches!(command, Command::Create(_)));
    match command {
        Command::Create(Wanted { name, capacity }) | Command::Update(Wanted { name, capacity }) => {
            let change = AccessChange::SetOrganization { name: name.clone(), capacity_bytes: capacity, is_new };
            cluster.administer(AdminRequest::Access(change)).await?;
            let text = format!("organization '{name}' has a capacity of {}", bytes(capacity));
            output.print_line(&OrganizationCapacity { name, capacity_bytes: capacity }, || text);
        }
        Command::List => {
            let policy = super::policy(&cluster).await?;
            let all = organizations::list(&policy, &status::collect(&cluster, None).await, None);
            output.print(&all, || text_of(&all));
        }
        Command::Delete { name } => {
            let changed = super::change(&cluster, AccessChange::DeleteOrganization { name: name.clone() }).await?;
            changed.print(output, Named { name: name.clone() }, format!("deleted organization '{name}'"));
        }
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
            bytes(it.hot_bytes),
            names.join(", "),
        ]
    }));
    table(&rows)
}
