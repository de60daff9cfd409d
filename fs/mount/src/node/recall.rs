//! Recalls the path of a site's path rule before a job starts, at the request of Slurm's Prolog.

use std::time::Duration;

use forebay_client::ClientError;
use forebay_control::node::{FaultClass, NodeReply, Recall};
use forebay_types::{Cred, Uuid};
use forebay_wire::tier::TaskSpec;
use tokio::time::timeout;

use crate::node::{Service, absent_is_none, fault};

impl Service {
    pub(super) async fn recall(&self, request: Recall) -> NodeReply {
        match timeout(Duration::from_millis(request.budget_ms), self.run_recall(&request)).await {
            Ok(Ok(())) => NodeReply::Recalled { complete: true },
            Ok(Err(error)) => {
                let text = format!("cannot recall {}: {error}", request.path);
                NodeReply::Failed(fault(FaultClass::Infra, "E-INFRA-STORE", text))
            }
            Err(_) => NodeReply::Recalled { complete: false },
        }
    }

    async fn run_recall(&self, request: &Recall) -> Result<(), ClientError> {
        let Some(root) = absent_is_none(self.fs.resolve(&Cred::ROOT, &request.path).await)? else { return Ok(()) };
        // Every node of the attempt derives the same id, so they share one task.
        let id = (u128::from(request.job) << 96) | (u128::from(request.restart) << 64) | u128::from(root.ino.0);
        let spec = TaskSpec::Recall { fs: self.fs.id(), root: root.ino, range: None };
        self.fs.cluster().run_task(Uuid(id.to_be_bytes()), spec, |_| {}).await.map(drop)
    }
}
