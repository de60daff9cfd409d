//! Manages organizations.

use clap::Args;
use forebay_wire::access::AccessChange;
use forebay_wire::cluster::AdminRequest;

use crate::operations::filesystem::capacity::parse_size;
use crate::operations::{Connection, Operation};
use crate::replies::Named;
use crate::replies::access::{Applied, Organization, OrganizationCapacity};
use crate::{organizations, status};

/// Makes [`Set`] create the organization.
pub const NEW: bool = true;
/// Makes [`Set`] change the organization.
pub const EXISTING: bool = false;

/// Create an organization, or change its capacity.
#[derive(Args)]
pub struct Set<const IS_NEW: bool> {
    /// Its name.
    pub name: String,
    /// The limit on the sum of its filesystems' capacities, such as 100TiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub capacity: u64,
}

impl<const IS_NEW: bool> Operation for Set<IS_NEW> {
    type Reply = OrganizationCapacity;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (name, capacity_bytes) = (self.name.clone(), self.capacity);
        let change = AccessChange::SetOrganization { name: name.clone(), capacity_bytes, is_new: IS_NEW };
        connection.cluster()?.administer(AdminRequest::Access(change)).await?;
        Ok(OrganizationCapacity { name, capacity_bytes })
    }
}

/// List the organizations, with their capacities and filesystems. All else is in the organization root.
#[derive(Args)]
pub struct List {}

impl Operation for List {
    type Reply = Vec<Organization>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let policy = super::policy(&cluster).await?;
        Ok(organizations::list(&policy, &status::collect(&cluster, None).await, None))
    }
}

/// Delete an organization that has no filesystem. Its groups go too, and its credentials and tokens stop working.
#[derive(Args)]
pub struct Delete {
    /// Its name.
    pub name: String,
}

impl Operation for Delete {
    type Reply = Applied<Named>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let change = AccessChange::DeleteOrganization { name: self.name.clone() };
        Ok(super::change(&connection.cluster()?, change).await?.applied(Named { name: self.name.clone() }))
    }
}
