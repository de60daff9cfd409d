//! A real S3 server, SeaweedFS, on a node of its own behind [`delay`] proxies, and `rclone` as its other client.

use std::path::PathBuf;
use std::time::Duration;

use super::delay;
use crate::cluster::Cluster;
use crate::error::{Context, LabError};
use crate::node::{Node, NodeCommand, own_program};
use crate::paths::DISK;
use crate::process::Daemon;
use crate::wait::{self, Seen};

/// The variable that names the folder with `weed` and `rclone`.
const TOOLS_VARIABLE: &str = "FOREBAY_BENCH_TOOLS";
/// The name under which a lab binds that folder.
pub const TOOLS: &str = "tools";
const ACCESS_KEY: &str = "bench";
const SECRET_KEY: &str = "bench-secret";
const S3_PORT: u16 = 8333;
const START: Duration = Duration::from_secs(90);
/// Timeout of one transfer.
pub const DEADLINE: Duration = Duration::from_secs(1800);

/// A way to reach the store. Each has a bucket of its own name, because a URL can be attached only once.
#[derive(Clone, Copy)]
pub struct Route {
    /// The name of its tier and bucket.
    pub name: &'static str,
    port: u16,
    delay_ms: u16,
    /// The rate at which each client receives; 0 for no limit.
    mib_per_sec: u16,
}

/// 20 ms away.
pub const NEAR: Route = Route { name: "near", port: 9001, delay_ms: 20, mib_per_sec: 0 };
/// 200 ms away.
pub const FAR: Route = Route { name: "far", port: 9002, delay_ms: 200, mib_per_sec: 0 };
/// 200 ms away, and each host has a slow link of its own.
pub const NARROW: Route = Route { name: "narrow", port: 9003, delay_ms: 200, mib_per_sec: 16 };

impl Route {
    /// The same bucket without a proxy, for preparing and checking.
    pub fn direct(self) -> Self {
        Self { port: S3_PORT, ..self }
    }
}

/// Returns the folder with the programs.
pub fn tools() -> Result<PathBuf, LabError> {
    let folder = std::env::var_os(TOOLS_VARIABLE).map(PathBuf::from);
    folder.filter(|folder| ["weed", "rclone"].iter().all(|program| folder.join(program).exists())).ok_or_else(|| {
        LabError::Bench(format!("set {TOOLS_VARIABLE} to a folder with the programs weed (SeaweedFS) and rclone"))
    })
}

/// A running store. It stops when the lab ends.
pub struct Store {
    node: Node,
}

impl Store {
    /// Starts the server, and a proxy and a bucket for each route.
    pub fn start(node: Node, routes: &[Route]) -> Result<Self, LabError> {
        let credentials = serde_json::json!([{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }]);
        let identity = serde_json::json!({ "name": "bench", "credentials": credentials, "actions": ["Admin"] });
        let config = serde_json::json!({ "identities": [identity] }).to_string();
        std::fs::write(node.disk().join("s3.json"), config).context(|| "write the store's settings".to_owned())?;
        let server = Daemon::start(&node, "weed", |node| {
            Ok(node
                .command(format!("/run/lab/{TOOLS}/weed"))
                .args(["server", "-ip=127.0.0.1", "-ip.bind=0.0.0.0", "-master.peers=none", "-master.telemetry=false"])
                .args(["-master.volumeSizeLimitMB=2048", "-volume.max=64", "-s3", "-s3.port.iceberg=0"])
                .args([format!("-dir={DISK}"), format!("-s3.port={S3_PORT}"), format!("-s3.config={DISK}/s3.json")]))
        })?;
        let store = Self { node };
        for &route in routes {
            let numbers = [route.port, S3_PORT, route.delay_ms, route.mib_per_sec].map(|number| number.to_string());
            let proxy = move |node: &Node| Ok(own_program(node, "forebay-bench")?.arg(delay::FLAG).args(&numbers));
            Daemon::start(&store.node, &format!("delay-{}", route.name), proxy)?.wait_log("listening", START)?;
            wait::until_every(Duration::from_millis(500), "the store takes objects", START, || {
                let put = store.rclone(&store.node, route.direct()).args(["rcat", "--low-level-retries=1"]);
                Ok(match put.arg(format!("store:{}/ready", route.name)).input("ready").run() {
                    Ok(_) => Seen::Yes(()),
                    Err(error) => Seen::NotYet(format!("{error}\n{}", server.log_end())),
                })
            })?;
        }
        Ok(store)
    }

    /// The flags and the URL with which `curl` reaches a route's bucket.
    pub fn for_curl(&self, route: Route) -> String {
        format!("--user {ACCESS_KEY}:{SECRET_KEY} {}/{}", self.endpoint(route), route.name)
    }

    fn endpoint(&self, route: Route) -> String {
        format!("http://{}:{}", self.node.address(), route.port)
    }

    /// An `rclone` command for a node, in which the store is the remote `store:`.
    pub fn rclone(&self, node: &Node, route: Route) -> NodeCommand {
        let endpoint = self.endpoint(route);
        let remote = [
            ("TYPE", "s3"),
            ("PROVIDER", "SeaweedFS"),
            ("ACCESS_KEY_ID", ACCESS_KEY),
            ("SECRET_ACCESS_KEY", SECRET_KEY),
            ("ENDPOINT", endpoint.as_str()),
        ];
        let command = node.command(format!("/run/lab/{TOOLS}/rclone")).env("RCLONE_CONFIG", "/dev/null");
        let set = |command: NodeCommand, (key, value)| command.env(&format!("RCLONE_CONFIG_STORE_{key}"), value);
        remote.into_iter().fold(command, set).deadline(DEADLINE)
    }

    /// Attaches a route's bucket as a tier.
    pub fn attach(&self, cluster: &Cluster, route: Route) -> Result<(), LabError> {
        let file = format!("{DISK}/credentials");
        let text = format!("access_key={ACCESS_KEY}\nsecret_key={SECRET_KEY}\n");
        cluster.hosts()[0].command("install").args(["-m", "600", "/dev/stdin", &file]).input(text).run()?;
        let (url, endpoint) = (format!("s3://{}", route.name), self.endpoint(route));
        let attach = ["fs", "tier", "attach", cluster.filesystem(), route.name, &url];
        cluster.ask(&[&attach[..], &["--endpoint", &endpoint, "--credentials", &file]].concat()).map(drop)
    }
}
