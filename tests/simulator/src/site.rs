//! The machines of a run and their processes. Machine 0 is the administrator's, and no fault strikes it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use forebay_admin::operations::{Connection, ConnectionFlags, Frontend, Operation, cluster, filesystem, tier};
use forebay_client::{ClientOptions, Cluster, Filesystem};
use forebay_net::{ClusterKey, DEFAULT_PORT, Role, call_cluster};
use forebay_server::{DriveSpec, Host, HostConfig, HostMemory};
use forebay_simulated_os::{Machine, Process};
use forebay_types::{Cred, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, Formation, FormingHost};
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use crate::model::model;
use crate::plan::Plan;
use crate::{eventually, programs};

pub const FILESYSTEM: &str = "scratch";
pub const MACHINES: usize = 9;
const FIRST_NODE: usize = 6;
const TIMEOUT: Duration = Duration::from_secs(5);

pub fn name(machine: Machine) -> String {
    match machine.0 {
        0 => "admin".into(),
        n @ 1..FIRST_NODE => format!("s{n}"),
        n => format!("n{n}"),
    }
}

pub fn is_host(machine: Machine) -> bool {
    (1..FIRST_NODE).contains(&machine.0)
}

pub fn runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().expect("it needs no descriptor")
}

fn key() -> ClusterKey {
    ClusterKey::from_bytes([7; 32])
}

fn address(host: Machine) -> SocketAddr {
    SocketAddr::new(host.ip(), DEFAULT_PORT)
}

impl Plan {
    pub fn host_machines(&self) -> Vec<Machine> {
        (1..=self.hosts).map(Machine).collect()
    }

    pub fn node_machines(&self) -> Vec<Machine> {
        (FIRST_NODE..FIRST_NODE + self.nodes).map(Machine).collect()
    }

    fn addresses(&self) -> Vec<String> {
        self.host_machines().into_iter().map(|host| address(host).to_string()).collect()
    }

    pub fn connect(&self, options: ClientOptions) -> Cluster {
        Cluster::new(self.addresses(), key(), Role::Client, &name(Machine::current()), options)
    }
}

/// Does what `forebayd` does, without signals.
fn serve(plan: &Plan) {
    let name = name(Machine::current());
    let size_bytes = plan.drive_halves[Machine::current().0 - 1] << if plan.has_small_drives { 25 } else { 29 };
    let drive = |n| DriveSpec { path: format!("{name}/drive{n}").into(), size_bytes };
    let config = HostConfig {
        dir: name.clone().into(),
        drives: (0..plan.all_drives()).map(drive).collect(),
        name,
        listen: address(Machine::current()),
        key: key(),
        master_key: "master.key".into(),
        trim: false,
        most_leases: plan.most_leases,
        metadata_threads: plan.host_threads,
        split_above: plan.split_above,
        memory: HostMemory::SMALL,
    };
    loop {
        let runtime = Builder::new_multi_thread().worker_threads(plan.host_threads).enable_time().build();
        runtime.expect("it needs no descriptor").block_on(async {
            forebay_server::replace_if_needed(&config).await;
            match Host::start(config.clone()).await {
                Ok(host) => {
                    let reason = host.needs_restart().await;
                    tracing::info!(reason, "restarting");
                    host.stop().await;
                }
                Err(error) => {
                    tracing::info!(%error, "cannot start");
                    // As systemd waits.
                    sleep(TIMEOUT).await;
                }
            }
        });
    }
}

struct Terminal;

impl Frontend for Terminal {
    fn command(&self) -> String {
        "a simulated command".into()
    }

    fn acts_for(&self) -> Option<String> {
        None
    }
}

pub struct Site {
    pub plan: Plan,
    /// The administrator's.
    pub cluster: Cluster,
    processes: RefCell<BTreeMap<Machine, Process>>,
}

impl Site {
    pub async fn start(plan: Plan) -> Self {
        if plan.has_small_drives {
            model().begin_limit();
        }
        key().save(Path::new("cluster.key")).unwrap();
        ClusterKey::from_bytes([8; 32]).save(Path::new("master.key")).unwrap();
        let site = Self { cluster: plan.connect(ClientOptions::default()), plan, processes: RefCell::default() };
        site.plan.host_machines().into_iter().for_each(|host| site.boot(host));
        site.form().await;
        site.create_filesystem().await.unwrap();
        crate::changes::prepare(&site).await.unwrap();
        site.plan.node_machines().into_iter().for_each(|node| site.boot(node));
        site
    }

    async fn form(&self) {
        let call = async |address: &str, request| call_cluster(&self.cluster.peer(address), &request, TIMEOUT).await;
        let (mut hosts, mut warm) = (Vec::new(), Vec::new());
        for address in self.plan.addresses() {
            let reply =
                eventually("a host's start", async || Ok(call(&address, ClusterRequest::Identify).await?)).await;
            let ClusterReply::Identity(mut identity) = reply else { panic!("{reply:?}") };
            let (host, drives) = (identity.name.clone(), identity.drives.split_off(self.plan.drives_per_host));
            warm.extend(self.plan.has_warm_drives.then_some(AdminRequest::AddWarmDrives { host, drives }));
            hosts.push(FormingHost { name: identity.name, address, drives: identity.drives });
        }
        let Plan { geometry, shards, .. } = self.plan;
        let map = forebay_cluster::form(&Formation {
            name: "simulated".into(),
            cluster: Uuid([7; 16]),
            geometry,
            shards,
            hosts,
        })
        .unwrap();
        for host in &map.hosts {
            let reply = call(&host.address, ClusterRequest::Form { map: Box::new(map.clone()), you: host.id }).await;
            assert!(matches!(reply, Ok(ClusterReply::Done { .. })), "{reply:?}");
        }
        for request in warm {
            self.cluster.administer(request).await.unwrap();
        }
    }

    async fn create_filesystem(&self) -> anyhow::Result<()> {
        let Plan { compression, dedup, rebuild_delay, .. } = self.plan;
        let encrypt = if self.plan.is_encrypted { "--encrypt" } else { "" };
        self.run::<filesystem::settings::Create>(&format!("{FILESYSTEM} --compression {compression} {encrypt}"))
            .await?;
        self.run::<filesystem::settings::Update>(&format!("{FILESYSTEM} --dedup {dedup}")).await?;
        self.run::<cluster::settings::Configure>(&format!("--rebuild-delay {rebuild_delay}")).await?;
        if self.plan.has_tier {
            let dir = std::path::absolute("cold")?;
            self.run::<tier::attach::Attach>(&format!("{FILESYSTEM} cold file://{}", dir.display())).await?;
        }
        self.mounted(FILESYSTEM, async |fs| {
            let top = fs.mkdir(&Cred::ROOT, fs.root(), programs::TOP.as_bytes(), 0o777).await?;
            Ok(programs::prepare(fs, top.ino).await?)
        })
        .await
    }

    /// Runs one of `forebay`'s commands.
    pub async fn run<O: Operation>(&self, arguments: &str) -> anyhow::Result<O::Reply> {
        let command = O::augment_args(clap::Command::new("forebay").no_binary_name(true));
        let operation =
            O::from_arg_matches(&command.try_get_matches_from(arguments.split_whitespace()).unwrap()).unwrap();
        let flags = ConnectionFlags { hosts: self.plan.addresses(), key: Some("cluster.key".into()), site: None };
        let connection = Connection::new(flags, Terminal);
        let reply = Box::pin(operation.run(&connection)).await;
        connection.sessions.end_all().await;
        reply
    }

    /// Works in a new session, which has nothing cached.
    pub async fn mounted<T>(
        &self,
        name: &str,
        work: impl AsyncFnOnce(&Filesystem) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let fs = Filesystem::mount(&self.cluster, name, "admin").await?;
        let result = Box::pin(work(&fs)).await;
        fs.abandon().await;
        result
    }

    pub fn process(&self, machine: Machine) -> Option<Process> {
        self.processes.borrow().get(&machine).copied()
    }

    /// Starts a machine's process, unless it runs.
    pub fn boot(&self, machine: Machine) {
        let plan = self.plan.clone();
        self.processes.borrow_mut().entry(machine).or_insert_with(|| {
            if machine.0 < FIRST_NODE {
                return machine.spawn(move || serve(&plan));
            }
            model().working.insert(machine);
            machine.spawn(move || runtime().block_on(programs::run_node(&plan)))
        });
    }

    pub fn kill(&self, machine: Machine) {
        if let Some(process) = self.processes.borrow_mut().remove(&machine) {
            process.kill();
            model().crash(machine);
            model().journals.remove(&machine);
        }
    }

    /// Kills a node's client, and leaves its guard running.
    pub fn kill_client(&self, node: Machine) {
        let Some(journal) = model().journals.remove(&node) else { return self.kill(node) };
        let plan = self.plan.clone();
        self.process(node).expect("it has a journal").kill();
        let guard = node.spawn(move || runtime().block_on(programs::run_guard(&plan, &journal)));
        self.processes.borrow_mut().insert(node, guard);
    }

    /// Lets the programs finish, and waits until their nodes have unmounted.
    pub async fn stop_nodes(&self) {
        model().is_ending = true;
        while !model().working.is_empty() {
            // The nodes share nothing but the model with this process.
            sleep(Duration::from_millis(200)).await;
        }
    }
}
