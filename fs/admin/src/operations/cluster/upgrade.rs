//! Shows and finishes an upgrade.

use clap::Args;
use forebay_wire::cluster::AdminRequest;
use forebay_wire::level::Level;

use crate::operations::{Connection, Operation};
use crate::replies::cluster::FinishedUpgrade;
use crate::upgrade;
use crate::upgrade::Upgrade;

/// Show the cluster's level, what each host runs, the sessions of older clients, and the next step.
#[derive(Args)]
pub struct Status {}

impl Operation for Status {
    type Reply = Upgrade;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        Ok(upgrade::status(&connection.cluster()?).await?)
    }
}

/// Raise the cluster to the level of this release, which enables its new features. No host can be rolled back
/// afterwards.
///
/// Fails while a host is down or runs an older release. Clients of the previous release keep working. It is safe
/// to run again. From then on all traffic is encrypted, unless `cluster auth enforce --rdma-plain` has exempted RDMA.
#[derive(Args)]
pub struct Finish {}

impl Operation for Finish {
    type Reply = FinishedUpgrade;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let changed = cluster.current_level().await? < Level::NEWEST;
        if changed {
            cluster.administer(AdminRequest::FinishUpgrade(Level::NEWEST)).await?;
        }
        Ok(FinishedUpgrade { level: cluster.current_level().await?.0, changed })
    }
}
