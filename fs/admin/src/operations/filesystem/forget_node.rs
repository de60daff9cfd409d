//! Ends the sessions of a node that will not return, so that nothing waits for it any longer.

use clap::Args;
use forebay_client::Filesystem;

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
            let sessions = fs.forget_node(&self.node).await?;
            Ok(ForgottenNode { node: self.node.clone(), sessions })
        };
        connection.with_filesystem(&self.fs, forget).await
    }
}
