//! `forebay cluster recover`: shows the plan of a recovery, and takes the hosts through its steps.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use forebay_admin::operations::Connection;
use forebay_admin::operations::UsageError;
use forebay_client::Cluster;
use forebay_cluster::recovery::{HostFate, Plan, RunningHost};
use forebay_net::call_cluster;
use forebay_program::message;
use forebay_types::{Epoch, Uuid};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::map::ClusterMap;
use forebay_wire::recovery::RecoveryStep;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::output::Output;

/// Timeout for a request that only reads.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a step, in which a host may erase all its replicas or scan its drives.
const STEP_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the command waits for the replicas to be copied.
const COPY_WAIT: Duration = Duration::from_secs(90);

const NEXT_STEPS: &str =
    "run 'forebay fsck FS --repair' for each filesystem, then 'forebay scrub'; after that, fsck lists lost files";
const OLD_ACCESS: &str = "access: the settings may be old, so ALL CREDENTIALS ARE SUSPENDED, and all S3 keys. Check \
    the export rules and 'forebay cluster auth status', and then run 'forebay credential reinstate NAME' and 'forebay \
    s3 key reinstate ID'. A filesystem whose record is lost stays unreadable, because it may be encrypted";
const EARLIER: &str = "an earlier or interrupted recovery MAY HAVE LOST CHANGES and suspended all credentials: \
    'forebay events --category cluster' says whether it has";

#[derive(clap::Args)]
#[command(after_help = "\
Use this only if the metadata of hosts is lost for good. First start every host that still has its directory. To
return the drives of a host that has lost it, create an empty directory with a file named 'recover' in it, and start
forebayd with its old name and all its drives. Hosts that do not respond are locked out.
If the command is interrupted, run it again.")]
pub struct Arguments {
    /// Addresses of hosts that are not where the cluster map has them.
    #[arg(value_name = "HOST[:PORT]", value_parser = forebay_admin::operations::values::host)]
    members: Vec<String>,
    /// Show what would happen, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
}

async fn ask(
    cluster: &Cluster,
    address: &str,
    request: &ClusterRequest,
    timeout: Duration,
) -> anyhow::Result<ClusterReply> {
    match call_cluster(&cluster.peer(address), request, timeout).await.with_context(|| format!("host {address}"))? {
        ClusterReply::Error(error) => Err(error.into()),
        reply => Ok(reply),
    }
}

/// Describes a host after `step`. Returns `None` if nothing responds at its address.
async fn inspect(
    cluster: Cluster,
    address: String,
    step: RecoveryStep,
) -> anyhow::Result<Option<(RunningHost, Option<ClusterMap>)>> {
    let identity = match call_cluster(&cluster.peer(&address), &ClusterRequest::Identify, HOST_TIMEOUT).await {
        Ok(ClusterReply::Identity(identity)) => identity,
        Err(error) if !error.is_transient() => return Err(error).context(format!("host {address}")),
        _ => return Ok(None),
    };
    let replies = (
        ask(&cluster, &address, &ClusterRequest::Recover(step), STEP_TIMEOUT).await?,
        ask(&cluster, &address, &ClusterRequest::GetMap { newer_than: Epoch(0) }, HOST_TIMEOUT).await?,
    );
    let (ClusterReply::Replicas(replicas), ClusterReply::Map(map)) = replies else {
        bail!("unexpected reply from host {address}");
    };
    Ok(Some((RunningHost { address, identity, replicas }, map.map(|map| *map))))
}

/// The hosts that respond, and the newest map that they have.
#[derive(Default)]
struct Survey {
    hosts: Vec<RunningHost>,
    map: Option<ClusterMap>,
    asked: BTreeSet<String>,
}

impl Survey {
    async fn add(&mut self, cluster: &Cluster, addresses: Vec<String>, step: &RecoveryStep) -> anyhow::Result<()> {
        let mut calls = JoinSet::new();
        for address in addresses.into_iter().filter(|address| self.asked.insert(address.clone())) {
            calls.spawn(inspect(cluster.clone(), address, step.clone()));
        }
        for found in calls.join_all().await {
            let Some((host, map)) = found? else { continue };
            if map.as_ref().map(|map| map.epoch) > self.map.as_ref().map(|map| map.epoch) {
                self.map = map;
            }
            // One process may respond at several addresses.
            if !self.hosts.iter().any(|known| known.identity == host.identity) {
                self.hosts.push(host);
            }
        }
        Ok(())
    }

    fn plan(&self) -> anyhow::Result<Plan> {
        let Some(map) = &self.map else {
            bail!("no host that responds has any metadata: start one that does, and give its address");
        };
        Ok(forebay_cluster::recovery::plan(map, &self.hosts)?)
    }
}

/// Finds the running hosts. An address in `members` counts before one of the map, and that before a seed.
async fn survey(cluster: &Cluster, members: &[String], seeds: Vec<String>) -> anyhow::Result<Survey> {
    let (mut first, mut all, step) = (Survey::default(), Survey::default(), RecoveryStep::Inspect);
    all.add(cluster, members.to_vec(), &step).await?;
    if let Some(silent) = members.iter().find(|member| !all.hosts.iter().any(|host| host.address == **member)) {
        bail!("host {silent} does not respond, or is given twice: start it, or leave it out");
    }
    first.add(cluster, seeds, &step).await?;
    let maps = first.map.iter().chain(&all.map).max_by_key(|map| map.epoch);
    let known = maps.iter().flat_map(|map| &map.hosts).filter(|host| !host.is_lost()).map(|host| host.address.clone());
    let known = known.collect();
    all.add(cluster, known, &step).await?;
    all.add(cluster, first.hosts.into_iter().map(|host| host.address).collect(), &step).await?;
    Ok(all)
}

fn names(plan: &Plan, fate: HostFate) -> Vec<&str> {
    plan.hosts_that(fate).map(|host| host.name.as_str()).collect()
}

fn lossy_shards(plan: &Plan) -> Vec<u16> {
    plan.shards.iter().filter(|shard| shard.is_lossy()).map(|shard| shard.shard.0).collect()
}

fn as_json(plan: &Plan, is_done: bool) -> Value {
    let ids = |drives: &[forebay_types::DriveId]| drives.iter().map(|drive| drive.0).collect::<Vec<_>>();
    json!({
        "recovered": is_done, "surviving_hosts": names(plan, HostFate::Survives),
        "rejoining_hosts": names(plan, HostFate::Rejoins), "lost_hosts": names(plan, HostFate::Lost),
        "shards_without_majority": lossy_shards(plan), "returned_drives": ids(&plan.returned_drives),
        "missing_drives": ids(&plan.missing_drives), "unreadable_groups": plan.unreadable_groups,
        "recovered_before": plan.recovered_before,
    })
}

fn as_text(plan: &Plan) -> String {
    let list = |fate| Some(names(plan, fate).join(", ")).filter(|names| !names.is_empty());
    let mut lines = vec![format!("recovery of cluster '{}'", plan.map.name)];
    lines.extend(list(HostFate::Survives).map(|hosts| format!("hosts with their metadata: {hosts}")));
    let drives = plan.returned_drives.len();
    lines.extend(list(HostFate::Rejoins).map(|hosts| format!("hosts that rejoin, with {drives} drives: {hosts}")));
    lines.extend(list(HostFate::Lost).map(|hosts| format!("hosts that do not respond, and are locked out: {hosts}")));
    lines.push(match lossy_shards(plan).len() {
        0 if plan.recovered_before => format!("metadata: every shard has a majority now, but {EARLIER}"),
        0 => "metadata: every shard has a majority, so nothing is lost".to_owned(),
        lossy => format!(
            "metadata: {lossy} of {} shards have no majority. Changes that did not reach a surviving replica ARE LOST, even \
             synced ones: the last moments before the failure, or more if a survivor was down. A file that was deleted, \
             overwritten, evicted or moved to other drives in that time MAY BE UNREADABLE. So may ANY FILE if a survivor was \
             down for longer than the rebuild delay. All sessions end, with their unsynced data",
            plan.shards.len()
        ),
    });
    lines.extend(plan.is_lossy().then(|| OLD_ACCESS.to_owned()));
    lines.push(match (plan.unreadable_groups, plan.missing_drives.len()) {
        (0, 0) => "data: every drive is present".to_owned(),
        (0, missing) => format!("data: {missing} drives are missing, and their chunks can be rebuilt"),
        (groups, missing) => format!(
            "data: {missing} drives are missing, so the files in {groups} of {} placement groups ARE UNREADABLE until a \
             further recovery returns drives",
            plan.map.groups.len()
        ),
    });
    lines.iter().map(|line| forebay_program::console::printable(line)).collect::<Vec<_>>().join("\n")
}

async fn carry_out(cluster: &Cluster, shown: &Plan, hosts: &[RunningHost]) -> anyhow::Result<Plan> {
    let mut stopped = Survey::default();
    stopped.add(cluster, hosts.iter().map(|host| host.address.clone()).collect(), &RecoveryStep::Suspend).await?;
    let plan = stopped.plan()?;
    if plan.hosts != shown.hosts || lossy_shards(&plan) != lossy_shards(shown) {
        bail!("the hosts have changed since the plan was shown");
    }
    // The host of shard 0 ends the sessions. It goes first, because a second run may no longer see a loss.
    let mut survivors: Vec<_> = plan.hosts_that(HostFate::Survives).collect();
    survivors.sort_by_key(|host| host.id != plan.shards[0].source);
    for step in [RecoveryStep::Promote, RecoveryStep::Resume] {
        for host in &survivors {
            let request = ClusterRequest::Recover(step(Box::new(plan.order_for(host.id))));
            ask(cluster, &host.address, &request, STEP_TIMEOUT).await?;
        }
    }
    for host in plan.hosts_that(HostFate::Rejoins) {
        let request = ClusterRequest::Join { map: Box::new(plan.map.clone()), you: host.id };
        ask(cluster, &host.address, &request, STEP_TIMEOUT).await?;
    }
    Ok(plan)
}

/// Waits until every shard has a leader, and voters on all the hosts that the map gives it, and no restore is
/// unfinished. Returns whether that holds.
async fn await_replicas(cluster: &Cluster) -> bool {
    let started = Instant::now();
    while started.elapsed() < COPY_WAIT {
        if let Ok(ClusterReply::Status(status)) = cluster.ask_within(&ClusterRequest::Status, HOST_TIMEOUT).await {
            let leaders = || status.replicas.iter().flat_map(|(_, all)| all).filter(|replica| replica.leads);
            let is_copied = |shard: &forebay_wire::map::ShardEntry| {
                leaders()
                    .any(|led| led.shard == shard.id && shard.replicas.iter().all(|host| led.voters.contains(host)))
            };
            if status.map.shards.iter().all(is_copied)
                && !status.map.filesystems.iter().any(|fs| fs.is_being_restored())
            {
                return true;
            }
        }
        // Hosts do not notify a command of new voters.
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    false
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let seeds = connection.known_seeds()?;
    let cluster = match seeds.is_empty() && !arguments.members.is_empty() {
        true => connection.cluster_at(arguments.members.clone())?,
        false => connection.cluster()?,
    };
    let found = survey(&cluster, &arguments.members, seeds).await?;
    let plan = found.plan()?;
    let has_empty_host = found.hosts.iter().any(|host| host.identity.cluster == Uuid::NIL);
    if !plan.is_lossy()
        && !has_empty_host
        && cluster.ask_within(&ClusterRequest::Status, 2 * HOST_TIMEOUT).await.is_ok()
    {
        let mut value = as_json(&plan, false);
        value["needed"] = false.into();
        output.print(&value, || {
            let state = "nothing to recover: every shard has a majority, and no host waits to rejoin";
            match plan.recovered_before {
                true => format!("{state}\n{EARLIER}\nif you have interrupted one, it has finished: {NEXT_STEPS}"),
                false => state.to_owned(),
            }
        });
        return Ok(());
    }
    if arguments.dry_run {
        output.print(&as_json(&plan, false), || as_text(&plan));
        return Ok(());
    }
    as_text(&plan).lines().for_each(|line| message!("{line}"));
    let warning = "This cannot be undone. Go on only if the missing metadata will never return.";
    if !arguments.yes && !crate::terminal::confirm(warning, "cluster", &plan.map.name)? {
        return Err(UsageError::RecoveryNotConfirmed { cluster: plan.map.name }.into());
    }
    let plan = carry_out(&cluster, &plan, &found.hosts).await;
    let plan = plan.context("the recovery is not finished, and hosts may serve no metadata: run the command again")?;
    cluster.learn(plan.map.clone());
    let copies = if await_replicas(&cluster).await {
        ""
    } else {
        "; 'forebay status' shows when the replicas are copied and restores have finished"
    };
    output.print(&as_json(&plan, true), || format!("recovered cluster '{}'{copies}\nnow {NEXT_STEPS}", plan.map.name));
    Ok(())
}
