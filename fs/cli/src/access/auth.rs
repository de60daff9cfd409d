//! `forebay cluster auth`.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access;
use forebay_wire::access::{AccessChange, AuthMode};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use serde_json::{Value, json};

use crate::output::Output;

/// The sessions of hosts that are not named `WORK@HOST`.
const HOST_CLIENTS: [&str; 3] = ["quotas", "scrub", "tiering"];

#[derive(Subcommand)]
pub enum Command {
    /// Show what is encrypted, and which clients still use the cluster key.
    Status,
    /// Encrypt all traffic, as a new cluster does. Also records the cluster keys that nodes have had.
    Enforce {
        /// Trust the RDMA fabric: file data crosses it in clear text.
        #[arg(long)]
        rdma_plain: bool,
    },
    /// Trust the network: file data crosses it in clear text, over TCP and RDMA. Names and secrets stay encrypted.
    Open,
}

fn describe(mode: AuthMode, level: Level) -> (Value, &'static str) {
    let (word, rdma_plain, text) = match mode {
        AuthMode::Open if level < Level::FIVE => (
            "open",
            false,
            "RDMA and programs of the previous release may send clear text, until 'forebay cluster upgrade finish' \
             changes the mode to enforce",
        ),
        AuthMode::Open => ("open", false, "the network is trusted: file data is not encrypted, and all else uses TLS"),
        AuthMode::Enforce { rdma_plain: false } => ("enforce", false, "all traffic is encrypted"),
        AuthMode::Enforce { rdma_plain: true } => {
            ("enforce", true, "all traffic is encrypted, except file data over RDMA")
        }
    };
    (json!({ "mode": word, "rdma_plain": rdma_plain }), text)
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let cluster = connection.cluster()?;
    connection.cluster_key()?.need_cluster_key(&connection.key_file()?)?;
    let mode = match command {
        Command::Status => return status(&cluster, output).await,
        Command::Enforce { rdma_plain } => AuthMode::Enforce { rdma_plain },
        Command::Open => AuthMode::Open,
    };
    let keys = connection.cluster_key()?.fingerprints();
    let changed = access::change(&cluster, AccessChange::SetMode { mode, keys: keys.clone() }).await?;
    let (value, text) = describe(mode, cluster.current_level().await?);
    let is_shared =
        mode != AuthMode::Open && access::policy(&cluster).await?.shared_keys.iter().any(|key| keys.contains(key));
    let advice = "; nodes have had the cluster key, so rotate it with 'forebay cluster key' once they use credentials";
    super::print_applied(output, &changed.applied(value), text.to_owned() + if is_shared { advice } else { "" });
    Ok(())
}

async fn status(cluster: &forebay_client::Cluster, output: &Output) -> anyhow::Result<()> {
    let (mut value, text) = describe(access::policy(cluster).await?.mode, cluster.current_level().await?);
    let ClusterReply::Status(status) = cluster.ask(&ClusterRequest::Status).await? else {
        return Err(forebay_client::ClientError::UnexpectedReply { what: "Status" }.into());
    };
    let is_host = |client: &str| {
        HOST_CLIENTS.contains(&client)
            || client.split_once('@').is_some_and(|(work, name)| {
                !work.starts_with("stagerd") && status.map.hosts.iter().any(|host| host.name == name)
            })
    };
    let sessions = status.sessions.iter().filter(|(id, client, ..)| id.credential() == 0 && !is_host(client));
    let clients: std::collections::BTreeSet<&str> = sessions.map(|(_, client, ..)| client.as_str()).collect();
    let clients = Vec::from_iter(clients);
    value["cluster_key_clients"] = clients.clone().into();
    let clients = if clients.is_empty() { "none".into() } else { clients.join(", ") };
    let lines = [
        format!("{}: {text}", value["mode"].as_str().unwrap_or_default()),
        format!("clients with the cluster key: {clients}"),
    ];
    output.print(&value, || crate::output::join_lines(&lines));
    Ok(())
}
