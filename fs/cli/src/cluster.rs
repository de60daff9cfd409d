//! `forebay cluster`.

pub(crate) mod drive;
pub(crate) mod host;
pub(crate) mod key;
pub(crate) mod recover;
pub(crate) mod settings;
pub(crate) mod upgrade;

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::UsageError;
use forebay_admin::operations::cluster::{FORM_TIMEOUT, ask, check_rails};
use forebay_client::Cluster;
use forebay_net::ClusterKey;
use forebay_types::{Epoch, Geometry, Uuid};
use forebay_wire::cluster::{ClusterReply, ClusterRequest, Formation, FormingHost, Identity};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use serde_json::json;

use crate::output::Output;

#[derive(Subcommand)]
pub enum Command {
    /// Generate a cluster key, to copy to every storage host.
    Keygen {
        /// The file to write; it must not exist.
        file: PathBuf,
    },
    /// Rotate the cluster key while everything runs.
    #[command(subcommand)]
    Key(crate::cluster::key::Command),
    /// Declare the network trusted with file data, or encrypt everything again.
    #[command(subcommand)]
    Auth(crate::access::auth::Command),
    /// Add, drain or remove storage hosts.
    #[command(subcommand)]
    Host(host::Command),
    /// Show, add, drain or remove drives.
    #[command(subcommand)]
    Drive(drive::Command),
    /// Show or finish an upgrade.
    #[command(subcommand)]
    Upgrade(crate::cluster::upgrade::Command),
    Set(forebay_admin::operations::cluster::settings::Configure),
    /// Bring back a cluster whose hosts have lost their metadata, from the replicas that survive.
    Recover(crate::cluster::recover::Arguments),
    /// Create a cluster from hosts that run forebayd. Run it again to resume after a failure.
    Create {
        /// The cluster's name.
        #[arg(long)]
        name: String,
        /// Erasure code as K data + M parity chunks. The cluster survives the loss of M hosts. Requires at least K+M
        /// hosts for data and 2M+1 for metadata replicas, so 1+1 needs three hosts.
        #[arg(long, value_name = "K+M", default_value = "4+2")]
        ec: Geometry,
        /// Number of metadata shards. It cannot be changed later.
        #[arg(long, default_value_t = 128)]
        shards: u16,
        /// Addresses of the hosts. The default port is 7440.
        #[arg(required = true, value_name = "HOST[:PORT]", value_parser = forebay_admin::operations::values::host)]
        members: Vec<String>,
    },
}

/// Runs the command and returns the exit code.
pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<u8> {
    match command {
        Command::Keygen { file } => {
            ClusterKey::generate()?.save(&file)?;
            let text =
                || format!("wrote {}; copy it to every storage host and keep it readable by root only", file.display());
            output.print_line(&json!({ "key_file": file }), text);
            Ok(())
        }
        Command::Key(command) => crate::cluster::key::run(connection, command, output).await,
        Command::Auth(command) => crate::access::auth::run(connection, command, output).await,
        Command::Host(command) => return host::run(connection, command, output).await,
        Command::Drive(command) => drive::run(connection, command, output).await,
        Command::Upgrade(command) => crate::cluster::upgrade::run(connection, command, output).await,
        Command::Recover(arguments) => crate::cluster::recover::run(connection, arguments, output).await,
        Command::Set(wanted) => settings::run(connection, &wanted, output).await,
        Command::Create { name, ec, shards, members } => {
            let cluster = cluster_of(connection, &members)?;
            let map = create(&cluster, name, ec, shards, members).await?;
            let text = format!("created cluster '{}' with {} hosts", map.name, map.hosts.len());
            connection.record(&cluster, forebay_admin::events::Category::Cluster, &text).await;
            let value = json!({
                "cluster": map.cluster.to_string(), "name": map.name, "geometry": map.geometry.to_string(),
                "hosts": map.hosts.len(), "drives": map.drives.len(), "shards": map.shards.len(),
                "replicas": replicas(&map),
            });
            output.print(&value, || {
                format!(
                    "created cluster '{}': {} hosts, {} drives, {} metadata shards with {} replicas each, erasure \
                     code {}",
                    map.name,
                    map.hosts.len(),
                    map.drives.len(),
                    map.shards.len(),
                    replicas(&map),
                    map.geometry
                )
            });
            Ok(())
        }
    }?;
    Ok(0)
}

/// Replicas of each metadata shard.
fn replicas(map: &ClusterMap) -> usize {
    map.shards.iter().map(|shard| shard.replicas.len()).min().unwrap_or(0)
}

fn cluster_of(connection: &Connection, members: &[String]) -> anyhow::Result<Cluster> {
    let key = connection.cluster_key()?;
    let name = forebay_admin::operations::client_name();
    Ok(Cluster::new(members.to_vec(), key, forebay_net::Role::Client, &name, forebay_client::ClientOptions::default()))
}

/// Forms a cluster from `members`, which must all be reachable. Also used by `forebay dev`.
pub async fn create(
    cluster: &Cluster,
    name: String,
    geometry: Geometry,
    shards: u16,
    members: Vec<String>,
) -> anyhow::Result<ClusterMap> {
    let mut identities = Vec::new();
    for address in &members {
        check_rails(cluster, address).await?;
        match ask(cluster, address, &ClusterRequest::Identify).await? {
            ClusterReply::Identity(identity) => identities.push(identity),
            other => bail!("unexpected reply to Identify from {address}: {other:?}"),
        }
        if forebay_admin::upgrade::host_level(cluster, address, FORM_TIMEOUT).await?.supported < Level::NEWEST {
            bail!("host {address} runs an older release: upgrade it before creating a cluster");
        }
    }
    let map = match interrupted_create(cluster, &name, &members, &identities).await? {
        Some(map) => map,
        None => {
            let mut uuid = [0; 16];
            getrandom::fill(&mut uuid)
                .map_err(|e| anyhow::anyhow!("cannot get random numbers from the operating system: {e}"))?;
            let hosts = members.iter().zip(identities).map(|(address, identity)| FormingHost {
                name: identity.name,
                address: address.clone(),
                drives: identity.drives,
            });
            let hosts = hosts.collect();
            forebay_cluster::form(&Formation { name, cluster: Uuid(uuid), geometry, shards, hosts })?
        }
    };
    for host in &map.hosts {
        let request = ClusterRequest::Form { map: Box::new(map.clone()), you: host.id };
        ask(cluster, &host.address, &request)
            .await
            .with_context(|| format!("host {} ({})", host.name, host.address))?;
    }
    Ok(map)
}

/// Returns the map left by an earlier, interrupted `create` with the same name and hosts.
async fn interrupted_create(
    cluster: &Cluster,
    name: &str,
    members: &[String],
    identities: &[Identity],
) -> anyhow::Result<Option<ClusterMap>> {
    let formed = members.iter().zip(identities).find(|(_, identity)| identity.cluster != Uuid::NIL);
    let Some((address, identity)) = formed else { return Ok(None) };
    let reply = ask(cluster, address, &ClusterRequest::GetMap { newer_than: Epoch(0) }).await?;
    let ClusterReply::Map(Some(map)) = reply else {
        bail!("host {} belongs to a cluster but returned no cluster map", identity.name)
    };
    let same = map.name == name && map.hosts.iter().map(|host| &host.address).eq(members);
    let complete = identities.iter().all(|identity| identity.cluster == map.cluster);
    if same && !complete {
        return Ok(Some(*map));
    }
    let (name, address) = (identity.name.clone(), address.clone());
    Err(UsageError::HostTaken { name, address, cluster: map.name.clone() }.into())
}
