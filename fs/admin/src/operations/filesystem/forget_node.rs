//! Ends the sessions of a node that will not return, so that nothing waits for it any longer.

use clap::Args;
use forebay_client::{ClientError, Filesystem};
use forebay_wire::cluster::ClusterError;
use forebay_wire::level::Level;

use crate::operations::{Connection, Operation};
use crate::replies::filesystems::ForgottenNode;

/// Give up the unsent writes and the locks of a dead node, so that snapshots and exports no longer wait for it.
#[derive(Args)]
pub struct ForgetNode {
    /// The filesystem.
    pub fs: String,
    /// The node, as the error of the snapshot or export names it.
    pub node: String,
}

impl Operation for ForgetNode {
    type Reply = ForgottenNode;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let forget = async |fs: &Filesystem| {
            fs.cluster().require_level(Level::NEWEST, "forgetting a node").await?;
            let mut mounts = fs.cluster().mounts(fs.id()).await?;
            mounts.retain(|(_, node, is_silent)| *node == self.node && *is_silent);
            if mounts.is_empty() {
                let missing = ClusterError::NotFound { what: "silent node".into(), name: self.node.clone() };
                return Err(ClientError::from(missing).into());
            }
            for (session, ..) in &mounts {
                fs.fence(*session).await?;
            }
            Ok(ForgottenNode { node: self.node.clone(), sessions: mounts.len() as u64 })
        };
        connection.with_filesystem(&self.fs, forget).await
    }
}
