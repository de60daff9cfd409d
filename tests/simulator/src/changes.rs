//! Changes of the cluster that take time: racks, drains and a wider code. Each is refused, or ends once the faults have.
//! So do the moves to warm drives, and a purge.

use anyhow::ensure;
use bytes::Bytes;
use forebay_admin::operations::cluster::{drive, host, settings};
use forebay_admin::operations::filesystem::purge;
use forebay_admin::operations::tier::policy;
use forebay_admin::status::collect_hosts;
use forebay_client::Filesystem;
use forebay_cluster::replica_count;
use forebay_simulated_os::random::{self, below, pick};
use forebay_types::Geometry;
use forebay_wire::map::{DriveClass, DriveEntry};
use forebay_wire::tier::TaskSpec;

use crate::administrator::run_task;
use crate::eventually;
use crate::model::model;
use crate::programs::USER;
use crate::site::{self, FILESYSTEM, Site};

/// The directory that is purged. No program uses it.
const IDLE: &str = "idle";
const IDLE_FILES: u64 = 4;

fn idle_file(number: u64) -> Bytes {
    let mut bytes = vec![0; 10_000 << number];
    random::fill(&mut bytes, number);
    bytes.into()
}

/// Whether a command has failed because the change could not end.
pub fn is_refusal(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    ["could not end", "hosts would be left", "cannot change the code"].iter().any(|cause| text.contains(cause))
}

/// Sets the plan's policies.
pub async fn prepare(site: &Site) -> anyhow::Result<()> {
    if site.plan.has_warm_drives {
        site.run::<policy::Set>(&format!("{FILESYSTEM} --warm-after {}", pick(&["3s", "30s"]))).await?;
    }
    if site.plan.purges {
        site.mounted(FILESYSTEM, async |fs| {
            let dir = fs.mkdir(&forebay_types::Cred::ROOT, fs.root(), IDLE.as_bytes(), 0o777).await?.ino;
            for number in 0..IDLE_FILES {
                let ino = fs.create_open(&USER, dir, number.to_string().as_bytes(), 0o644.into(), true).await?.attr.ino;
                fs.write(ino, 0, idle_file(number)).await?;
                fs.fsync(ino).await?;
                fs.release(ino).await?;
            }
            Ok(fs.sync_all().await?)
        })
        .await?;
        site.run::<purge::Set>(&format!("{FILESYSTEM} --path /{IDLE} --after 40s --notice 20s --no-mail")).await?;
    }
    Ok(())
}

/// Asks for one change. It leaves enough hosts for the code, whatever is down at the moment.
pub async fn start_one(site: &Site) -> anyhow::Result<()> {
    let (plan, map) = (&site.plan, site.cluster.current_map().await?);
    let staying = Vec::from_iter(map.drives.iter().filter(|drive| !map.drive_is_leaving(drive.id)));
    let has_neighbour = |it: &DriveEntry| {
        staying.iter().any(|other| other.id != it.id && other.host == it.host && other.class == it.class)
    };
    let hosts = Vec::from_iter(map.hosts.iter().filter(|host| !host.draining));
    let (drive, Geometry { data, parity }) = (pick(&staying), map.geometry);
    let started = match below(5) {
        0 => {
            for machine in plan.host_machines() {
                site.run::<host::Set>(&format!("{} --rack r{}", site::name(machine), machine.0 % plan.racks)).await?;
            }
            Ok("rack changes")
        }
        1 => {
            let code = pick(&[Geometry { data: data + 1, parity }, Geometry { data, parity: parity + 1 }]);
            site.run::<settings::Configure>(&format!("--ec {code}")).await.map(|_| "code changes")
        }
        2 if hosts.len() > map.geometry.width().max(replica_count(map.geometry)) => {
            site.run::<host::Drain>(&pick(&hosts).name).await.map(|_| "host drains")
        }
        _ if drive.class == DriveClass::Warm || has_neighbour(drive) => {
            site.run::<drive::Drain>(&drive.id.to_string()).await.map(|_| "drive drains")
        }
        _ => return Ok(()),
    };
    tracing::info!(?started, "asked for a change");
    model().count(started.or_else(|error| if is_refusal(&error) { Ok("refused changes") } else { Err(error) })?);
    Ok(())
}

/// Waits for the end of every change that was accepted, and removes the drained drives.
pub async fn check_ends(site: &Site, fs: &Filesystem) {
    if site.plan.has_warm_drives {
        eventually("the policy's end", async || site.run::<policy::Clear>(FILESYSTEM).await).await;
    }
    let map = eventually("the drains and the conversion", async || {
        let status = fs.status().await?;
        let map = &status.map;
        ensure!(status.drives.len() == map.drives.len(), "drives have not reported");
        for drive in &status.drives {
            ensure!(!map.drive_is_leaving(drive.drive) || drive.chunks == 0, "{} is not empty", drive.drive);
            let mut groups = drive.groups.iter().filter_map(|(pg, _)| map.group(*pg));
            ensure!(groups.all(|group| group.geometry == map.geometry), "{} has another code", drive.drive);
        }
        let mut replicas = map.shards.iter().flat_map(|shard| map.replicas(shard.id));
        ensure!(replicas.all(|host| !host.draining), "a draining host has a replica");
        ensure!(map.groups.iter().all(|group| group.moves.is_empty()), "slots are moving: {:?}", status.rebuild);
        Ok(map.clone())
    })
    .await;
    for drive in map.drives.iter().filter(|drive| drive.draining) {
        eventually("a removal", async || site.run::<drive::Remove>(&drive.id.to_string()).await).await;
    }
    // The racks are judged by their hosts, which may now lack warm drives.
    if map.drives_of(DriveClass::Warm).all(|drive| !drive.draining) {
        eventually("safe racks", async || {
            let status = collect_hosts(&site.cluster).await;
            let suffice = status.redundancy.as_ref().is_none_or(|state| state.racks_suffice);
            ensure!(!suffice || status.racks.iter().all(|rack| rack.may_fail), "{:?}", status.racks);
            Ok(())
        })
        .await;
    }
    if site.plan.purges {
        let has_ended = async || {
            let purged = site.run::<purge::List>(FILESYSTEM).await?.total.files;
            ensure!(purged == IDLE_FILES, "{purged} files are purged");
            Ok(())
        };
        eventually("the purge", has_ended).await;
        crate::finishes("the restore", restore(site, fs)).await.unwrap();
    }
}

/// Restores the purged files, checks them, and removes all that the purge has left.
async fn restore(site: &Site, fs: &Filesystem) -> anyhow::Result<()> {
    site.run::<purge::Clear>(FILESYSTEM).await?;
    let done = site.run::<purge::Restore>(&format!("{FILESYSTEM} /")).await?;
    ensure!(done.restored.files == IDLE_FILES, "{done:?}");
    for number in 0..IDLE_FILES {
        let ino = fs.resolve(&USER, &format!("{IDLE}/{number}")).await?.ino;
        fs.open(&USER, ino, true, false).await?;
        ensure!(fs.read_all(ino, 1 << 20).await? == idle_file(number), "the purged file {number} has changed");
        fs.release(ino).await?;
    }
    for name in [IDLE, ".forebay"] {
        run_task(&site.cluster, TaskSpec::Remove { fs: fs.id(), parent: fs.root(), name: name.into() }).await?;
    }
    Ok(())
}
