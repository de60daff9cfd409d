//! What must hold once the faults have stopped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use forebay_admin::operations::cluster::scrub::Scrub;
use forebay_admin::operations::filesystem::delete::Delete;
use forebay_admin::operations::snapshot::download::Download;
use forebay_admin::operations::tier::Detach;
use forebay_admin::{alerts, status};
use forebay_client::{Allocation, Filesystem};
use forebay_simulated_os::random::below;
use forebay_types::{ByteRange, Cred, FileKind};
use forebay_wire::tier::TaskSpec;
use tokio::time::sleep;

use crate::administrator::{Administrator, check_snapshot, run_task};
use crate::faults::power_off;
use crate::model::{Window, model};
use crate::programs::{REQUEST_BYTES, TOP, check_path, shared};
use crate::site::{FILESYSTEM, Site};
use crate::{eventually, finishes};

/// Health comes from heartbeats, so it learns of a fault some seconds late.
const HEALTH_LAG: Duration = Duration::from_secs(5);

async fn read_everything(fs: &Filesystem, taken: Option<Window>) -> anyhow::Result<()> {
    let paths = model().paths();
    for path in paths {
        check_path(fs, &path, taken).await.context(path)?;
    }
    Ok(())
}

/// Waits until health says that hosts may fail, and returns how many.
pub async fn await_margin(site: &Site) -> usize {
    sleep(HEALTH_LAG).await;
    eventually("redundancy", async || {
        let status = status::collect_hosts(&site.cluster).await;
        let tolerated = status.redundancy.as_ref().map_or(0, |it| it.tolerated_failures);
        let alerts = Vec::from_iter(alerts::evaluate(&status).into_iter().map(|alert| alert.cause));
        ensure!(tolerated > 0, "{alerts:?} {:?}", status.redundancy);
        Ok(tolerated)
    })
    .await
}

/// Stops as many hosts as health says may fail, as soon as it says so, and reads everything.
pub async fn margin(site: &Site) {
    let (tolerated, mut hosts) = (await_margin(site).await, site.plan.host_machines());
    let stopped = Vec::from_iter((0..tolerated).map(|_| hosts.swap_remove(below(hosts.len()))));
    let what = format!("reading without {stopped:?}");
    let read = eventually(&what, async || site.mounted(FILESYSTEM, async |fs| read_everything(fs, None).await).await);
    power_off(site, &stopped, read).await;
}

/// Fails if the tree has a file that no program has named.
async fn check_listings(fs: &Filesystem) -> anyhow::Result<()> {
    let (mut directories, known) = (vec![TOP.to_owned()], [model().paths(), shared::paths().into()].concat());
    while let Some(dir) = directories.pop() {
        for entry in fs.list(&Cred::ROOT, fs.resolve(&Cred::ROOT, &dir).await?.ino).await? {
            let path = format!("{dir}/{}", entry.name.escape_ascii());
            ensure!(entry.kind == FileKind::Directory || known.contains(&path), "{path} is listed");
            directories.extend((entry.kind == FileKind::Directory).then_some(path));
        }
    }
    Ok(())
}

pub async fn check_structure(fs: &Filesystem) -> anyhow::Result<()> {
    let summary = fs.checker().run(false, |_| {}).await?;
    ensure!(summary.complete && summary.findings.is_empty(), "fsck: {:?}", summary.findings);
    Ok(())
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    // Uploads outlive their snapshots and their tier.
    let paths = paths.filter(|path| !path.ends_with("snapshots"));
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Reserves all that `df` shows, and on small drives writes it.
async fn check_free_space(site: &Site, fs: &Filesystem) -> anyhow::Result<()> {
    let ino = fs.tmpfile(&Cred::ROOT, fs.root(), 0o600.into(), false).await?.ino;
    // The hosts' own sessions return their grants when they are idle.
    let size = eventually("a reservation of the free space", async || {
        let range = ByteRange::new(0, fs.statfs().await?.free_bytes);
        ensure!(range.len >= REQUEST_BYTES as u64, "{} bytes are free", range.len);
        fs.fallocate(ino, range, Allocation { zero: false, keep_size: false }, false).await?;
        Ok(range.len)
    })
    .await;
    for at in (0..size).step_by(REQUEST_BYTES).filter(|_| site.plan.has_small_drives) {
        let mut bytes = vec![0; REQUEST_BYTES.min((size - at) as usize)];
        forebay_simulated_os::random::fill(&mut bytes, at);
        fs.write(ino, at, bytes.into()).await.with_context(|| format!("at {at} of {size} free bytes"))?;
    }
    fs.fsync(ino).await.with_context(|| format!("of {size} free bytes"))?;
    Ok(fs.release(ino).await?)
}

/// Deletes everything. No chunk, object or charge may be left.
async fn check_leaks(site: &Site, fs: &Filesystem) -> anyhow::Result<()> {
    for snapshot in site.cluster.snapshots(fs.id()).await?.snapshots {
        site.cluster.delete_snapshot(snapshot.id, false).await?;
    }
    run_task(&site.cluster, TaskSpec::Remove { fs: fs.id(), parent: fs.root(), name: TOP.into() }).await?;
    eventually("empty drives", async || {
        let (chunks, usage) =
            (Vec::from_iter(fs.status().await?.drives.iter().map(|drive| drive.chunks)), fs.usage().await?);
        ensure!(chunks.iter().all(|count| *count == 0) && usage.bytes == 0, "chunks {chunks:?}, {usage:?}");
        Ok(())
    })
    .await;
    eventually("an empty tier", async || {
        run_task(&site.cluster, TaskSpec::Collect { fs: fs.id(), dry_run: false, legacy: false }).await?;
        let mut left = files_below(Path::new("cold/.forebay-evicted"));
        // Only a detach removes the tier's identity, and the temporary files of killed hosts.
        left.retain(|path| path.extension().is_some_and(|layout| layout == "1" || layout == "2"));
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
    .await;
    if site.plan.has_tier {
        eventually("the detach", async || site.run::<Detach>(&format!("{FILESYSTEM} cold")).await).await;
        let left = files_below(Path::new("cold/.forebay-evicted"));
        ensure!(left.is_empty(), "the detach has left {left:?}");
    }
    check_structure(fs).await
}

pub async fn at_the_end(site: &Site, mut administrator: Administrator<'_>) {
    finishes("the end of the fills", administrator.delete_snapshots_of_fillers()).await.unwrap();
    // What the nodes have synced must be durable.
    power_off(site, &site.plan.host_machines(), async {}).await;
    await_margin(site).await;
    let fs = Filesystem::mount(&site.cluster, FILESYSTEM, "admin").await.unwrap();
    // A killed node's session would keep its removed files for two hours.
    let sessions = model().sessions.clone();
    for session in sessions {
        finishes("a fence", fs.fence(session)).await.unwrap();
    }
    crate::changes::check_ends(site, &fs).await;
    let check = async {
        read_everything(&fs, None).await?;
        check_listings(&fs).await?;
        shared::read_counter(&fs).await?;
        for snapshot in &administrator.snapshots {
            check_snapshot(&fs, *snapshot).await?;
        }
        if let Some(&(id, taken)) = administrator.snapshots.first() {
            site.cluster.clone_snapshot(id, "clone").await?;
            site.mounted("clone", async |clone| read_everything(clone, Some(taken)).await)
                .await
                .context("the clone")?;
            site.run::<Delete>("clone --yes").await?;
        }
        if let Some((locator, taken)) = &administrator.upload {
            site.run::<Download>(&format!("download {locator}")).await?;
            site.mounted("download", async |copy| read_everything(copy, Some(*taken)).await)
                .await
                .context("the download")?;
            site.run::<Delete>("download --yes").await?;
        }
        let scrub = site.run::<Scrub>("").await?;
        ensure!(scrub.clean, "{scrub:?}");
        check_structure(&fs).await?;
        check_free_space(site, &fs).await
    };
    finishes("the last checks", check).await.unwrap();
    let leaks = tokio::time::timeout(3 * crate::PATIENCE, check_leaks(site, &fs)).await;
    leaks.expect("the deletions finish").unwrap();
}
