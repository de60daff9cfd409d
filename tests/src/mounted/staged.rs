//! Stages datasets and attaches jobs as the stager and Prolog do, for tests and benchmarks that run no Slurm.

use std::time::Duration;

use serde_json::{Value, json};

use super::Mounted;
use crate::cluster::MOUNT;
use crate::error::{Context, LabError};
use crate::node::User;
use crate::paths::COLD;

/// Giving a dataset to alice takes two commits for each file, one after the other.
const HAND_OVER_DEADLINE: Duration = Duration::from_secs(240);
/// Where the dataset mount is on every node.
pub const DATASET_MOUNT: &str = "/mnt/forebay-datasets";
/// Its read-only part, which jobs get for inputs with many files.
pub const READ_ONLY_MOUNT: &str = "/mnt/forebay-datasets/ro";

/// Sends the request on standard input to the node's client daemon, and prints the reply.
const NODE_CALL: &str = "import socket, sys
daemon = socket.socket(socket.AF_UNIX)
daemon.connect('/run/forebay/node.sock')
daemon.sendall(sys.stdin.buffer.read())
print(daemon.makefile().readline())";

/// The path of a dataset inside the filesystem.
pub fn dataset_path(name: &str) -> String {
    format!("/.forebay/datasets/{name}")
}

impl Mounted {
    /// Imports a folder of the attached cold tier as alice's dataset `name`, whose data stays cold. Client 0 must be
    /// mounted. A dataset that is not `frozen` is like one that release 0.1.0 staged.
    pub fn import_dataset(&self, folder: &str, name: &str, frozen: bool) -> Result<(), LabError> {
        let (path, root) = (dataset_path(name), |script: String| self.client(0).shell(&User::root(), &script));
        root(format!("mkdir -p {MOUNT}{path}"))?;
        if frozen {
            root(format!("setfattr -n trusted.forebay.frozen -v 1 {MOUNT}{path}"))?;
        }
        let url = format!("file://{COLD}/{folder}/");
        self.cluster.ask(&["fs", "import", self.cluster.filesystem(), &url, &path, "--sealed"])?;
        let script = format!("cd {MOUNT}{path}; chown -R alice:alice .; chmod -R 550 .; chmod 500 .; sync -f .");
        let shell = self.client(0).command("/bin/bash").args(["-euc", &script]);
        shell.user(&User::root()).deadline(HAND_OVER_DEADLINE).run().map(drop)
    }

    /// Brings a dataset's data to the hot tier.
    pub fn recall_dataset(&self, name: &str) -> Result<(), LabError> {
        self.cluster.ask(&["fs", "recall", self.cluster.filesystem(), &dataset_path(name)]).map(drop)
    }

    /// Makes the view of a job of alice, in which each dataset is an input of the same name. Client 0 must be mounted.
    pub fn make_view(&self, job: u32, datasets: &[&str]) -> Result<(), LabError> {
        self.make_view_with(job, datasets, None, &[])
    }

    /// [`Self::make_view`] of a job with `opt warm=yes`. The inputs in `read_only` get the read-only mount.
    pub fn make_warm_view(&self, job: u32, datasets: &[&str], read_only: &[&str]) -> Result<(), LabError> {
        self.make_view_with(job, datasets, Some(("FOREBAY_OPT_WARM".to_owned(), json!("1"))), read_only)
    }

    fn make_view_with(
        &self,
        job: u32,
        datasets: &[&str],
        option: Option<(String, Value)>,
        read_only: &[&str],
    ) -> Result<(), LabError> {
        let view = format!("{MOUNT}/job/{job}");
        let variable =
            |name: &&str| (format!("FOREBAY_IN_{}", name.to_uppercase()), json!(format!("{view}/in/{name}")));
        let env: serde_json::Map<String, Value> = datasets.iter().map(variable).chain(option).collect();
        let uid = User::alice().uid;
        let document = json!({
            "restart": 0, "uid": uid, "ready": true, "view": view, "marks": "0", "env": env,
            "directories": datasets, "read_only": read_only,
        });
        let script = format!(
            "mkdir -p {view}/{{in,work,.forebay}}; cd {view}; cat >.forebay/attach.json
            for name in {}; do ln -s ../../../.forebay/datasets/$name in/$name; done
            chown alice:alice . work; chmod 700 . work; sync -f .",
            datasets.join(" ")
        );
        self.client(0).command("/bin/bash").args(["-euc", &script]).input(document.to_string()).run().map(drop)
    }

    /// Attaches a job of alice on a client, and returns the variables of its tasks.
    pub fn attach_job(&self, place: usize, job: u32) -> Result<Value, LabError> {
        let (node, alice) = (self.client(place).name(), User::alice());
        let attach = json!({
            "job": job, "restart": 0, "uid": alice.uid, "gid": alice.gid, "node": node, "nodes": [node], "budget_ms": 60_000,
        });
        Ok(self.call_node(place, "attach", &attach, "attached")?["env"].take())
    }

    /// Detaches a job from a client.
    pub fn detach_job(&self, place: usize, job: u32) -> Result<(), LabError> {
        let detach = json!({ "job": job, "restart": 0, "node": self.client(place).name(), "budget_ms": 60_000 });
        self.call_node(place, "detach", &detach, "detached").map(drop)
    }

    /// What `forebay --json local status` prints on a client.
    pub fn local_status(&self, place: usize) -> Result<Value, LabError> {
        let text = self.cluster.forebay(self.client(place))?.args(["--json", "local", "status"]).run()?;
        serde_json::from_str(&text).context(|| format!("parse a client's status: {text}"))
    }

    fn call_node(&self, place: usize, request: &str, arguments: &Value, expected: &str) -> Result<Value, LabError> {
        let call = json!({ "version": 1, "request": { request: arguments } });
        let text = self.client(place).command("python3").args(["-c", NODE_CALL]).input(format!("{call}\n")).run()?;
        let mut reply: Value = serde_json::from_str(&text).context(|| format!("parse a client's reply: {text}"))?;
        let wanted = reply.get_mut(expected).map(Value::take);
        wanted.ok_or_else(|| LabError::Lab(format!("has a client that answered {request} with {text}")))
    }
}
