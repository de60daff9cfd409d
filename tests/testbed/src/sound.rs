//! The final check of every failure test: the cluster has lost nothing.

use std::time::Duration;

use forebay_net::call_cluster;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::scrub::{ScrubReport, ScrubStatus};
use tokio::time::Instant;

use crate::{TIMEOUT, Testbed};

/// Time limit for rebuilding and scrubbing a test's data on a busy machine.
const SOON: Duration = Duration::from_secs(120);
/// Interval between polls of a scrub.
const PAUSE: Duration = Duration::from_millis(100);

impl Testbed {
    /// Waits for rebuilds to finish, then asserts that a scrub and `fsck` find nothing. All hosts must be running.
    pub async fn assert_sound(&self) {
        let map = self.wait_redundant(SOON).await.map;
        let is_member = |n: &usize| map.hosts.iter().any(|host| host.address == self.addresses()[*n]);
        for n in (0..self.addresses().len()).filter(is_member) {
            let report = self.scrub(n).await;
            assert_eq!((report.damaged, report.absent), (0, 0), "host {n}: {report:?}");
        }
        let checker = self.mount("checker").await;
        let summary = checker.checker().run(false, |_| {}).await.unwrap_or_else(|error| panic!("fsck: {error}"));
        assert_eq!(summary.findings, []);
        assert!(summary.complete, "a shard was skipped");
        checker.unmount().await.unwrap_or_else(|error| panic!("the checker's session: {error}"));
    }

    /// Scrubs a host and returns the report.
    pub async fn scrub(&self, n: usize) -> ScrubReport {
        let before = self.scrub_status(n, true).await;
        let until = Instant::now() + SOON;
        loop {
            let now = self.scrub_status(n, false).await;
            if now.ended > before.ended {
                let last = now.last.expect("one has ended");
                assert_eq!(last.left_out, Vec::<String>::new());
                return last;
            }
            assert!(Instant::now() < until, "the scrub does not end: {now:?}");
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Returns a host's scrub status. With `begin`, starts a scrub if none is running.
    pub async fn scrub_status(&self, n: usize, begin: bool) -> ScrubStatus {
        let peer = self.cluster("scrubber").peer(&self.addresses()[n]);
        match call_cluster(&peer, &ClusterRequest::Scrub { begin }, TIMEOUT).await {
            Ok(ClusterReply::Scrub(status)) => *status,
            other => panic!("{other:?}"),
        }
    }
}
