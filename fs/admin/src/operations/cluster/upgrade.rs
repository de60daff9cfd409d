//! Shows and finishes a rolling upgrade.

use clap::Args;
use forebay_client::Cluster;
use forebay_wire::cluster::{AdminRequest, ClusterError};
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
/// Fails while a host is down or runs an older release. Older clients keep working. It is safe to run again.
#[derive(Args)]
pub struct Finish {}

impl Operation for Finish {
    type Reply = FinishedUpgrade;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let changed = cluster.current_level().await? < Level::NEWEST;
        if changed {
            finish(&cluster).await?;
        }
        Ok(FinishedUpgrade { level: cluster.current_level().await?.0, changed })
    }
}

async fn finish(cluster: &Cluster) -> anyhow::Result<()> {
    match cluster.administer(AdminRequest::FinishUpgrade(Level::NEWEST)).await {
        Ok(_) => Ok(()),
        // The leader itself is too old to name the hosts that are.
        Err(error) if error.is_unsupported() => {
            let hosts = upgrade::status(cluster).await?.hosts;
            let older = hosts.iter().filter(|host| host.level.is_none_or(|level| level < Level::NEWEST.0));
            let names: Vec<&str> = older.map(|host| host.name.as_str()).collect();
            if names.is_empty() {
                return Err(error.into());
            }
            let reason = format!(
                "the upgrade cannot be finished: these hosts run an older release or are down: {}; upgrade them",
                names.join(", ")
            );
            Err(ClusterError::Invalid { reason }.into())
        }
        Err(error) => Err(error.into()),
    }
}
