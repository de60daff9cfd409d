//! The faults, and the order in which they strike.
//!
//! Those that destroy nothing overlap freely, also beyond what keeps the cluster available. Those that destroy data strike
//! one host of a cluster that is healthy, which must survive them.

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_admin::operations::cluster::host::Drain;
use forebay_admin::operations::cluster::scrub::Scrub;
use forebay_admin::operations::filesystem::{quota, settings};
use forebay_simulated_os::disks::{Backup, Condition, Device};
use forebay_simulated_os::network::change_link;
use forebay_simulated_os::random::{below, one_in, pick};
use forebay_simulated_os::{self as os, Machine};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::model::model;
use crate::programs::USER;
use crate::site::{self, FILESYSTEM, MACHINES, Site};
use crate::{checks, eventually};

/// A drive's superblocks lie before this offset.
const FIRST_SEGMENT: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub enum Fault {
    KilledHost,
    PowerLoss,
    Blackout,
    KilledNode,
    KilledClient,
    PausedHost,
    PausedNode,
    CutLink,
    IsolatedHost,
    IsolatedNode,
    SlowLink,
    SlowDisk,
    HungDisk,
    FailingDrive,
    FullMetadataDisk,
    BrokenTier,
    FullDrives,
    Quota,
    Capacity,
    DrainedHost,
    ClockStep,
    FlippedBits,
    MisdirectedWrites,
    OldDrive,
    OldStore,
    LostStore,
}

use Fault::*;

/// Waits, and has the programs work hardest at the end of that time.
async fn lead_up(time: Duration) {
    let notice = time.min(Duration::from_secs(1));
    sleep(time - notice).await;
    model().busy_at = os::now() + notice;
    sleep(notice).await;
}

/// Returns when all faults have ended.
pub async fn run(site: &Site) {
    let (mut active, mut backups) = (FuturesUnordered::new(), BTreeMap::new());
    for _ in 0..site.plan.fault_count {
        let mut pause = std::pin::pin!(lead_up(Duration::from_millis(below(pick(&[1500, 8000, 20_000])) as u64)));
        loop {
            tokio::select! {
                () = &mut pause => break,
                Some(()) = active.next() => {}
            }
        }
        let fault = pick(&site.plan.faults);
        if backups.is_empty() || one_in(3) {
            backups.extend(site.plan.host_machines().into_iter().map(|host| (host, host.back_up())));
        }
        if !matches!(fault, FlippedBits | MisdirectedWrites | OldDrive | OldStore | LostStore) {
            active.push(strike(site, fault));
            continue;
        }
        while active.next().await.is_some() {}
        checks::await_margin(site).await;
        let host = pick(&site.plan.host_machines());
        model().count("faults");
        let sleeper = if fault == OldDrive && one_in(2) { pause_a_writer(site, host).await } else { None };
        destroy(site, fault, host, &backups[&host]).await;
        if let Some((process, outage)) = sleeper {
            checks::await_margin(site).await;
            process.resume();
            model().end_outage(outage);
        }
        checks::margin(site).await;
    }
    while active.next().await.is_some() {}
    checks::margin(site).await;
}

/// Pauses a node that may hold a receipt of a host. Returns its process and its outage.
async fn pause_a_writer(site: &Site, host: Machine) -> Option<(os::Process, usize)> {
    lead_up(Duration::from_millis(500)).await;
    let (node, latest) = (pick(&site.plan.node_machines()), os::now() + Duration::from_millis(500));
    until_writing(host, latest).await;
    tracing::info!("{PausedNode:?} of {}", site::name(node));
    let process = site.process(node)?;
    process.pause();
    let outage = model().begin_outage(None);
    // The receipts reach its socket.
    sleep(Duration::from_millis(10)).await;
    Some((process, outage))
}

async fn until_writing(host: Machine, latest: Duration) {
    while !host.is_writing() && os::now() < latest {
        // A drive announces no write.
        sleep(Duration::from_micros(1)).await;
    }
}

pub fn cut(from: Machine, to: Machine, is_cut: bool) {
    change_link(from, to, |link| link.cuts = if is_cut { link.cuts + 1 } else { link.cuts - 1 });
}

pub fn isolate(machine: Machine, is_cut: bool) {
    for other in (0..MACHINES).map(Machine) {
        cut(machine, other, is_cut);
        cut(other, machine, is_cut);
    }
}

/// Switches machines off while `meanwhile` runs.
pub async fn power_off(site: &Site, machines: &[Machine], meanwhile: impl Future<Output = ()>) {
    let outage = model().begin_outage(machines.first().copied().filter(|_| machines.len() == 1));
    for &machine in machines {
        isolate(machine, true);
        site.kill(machine);
        machine.lose_unflushed_writes();
    }
    meanwhile.await;
    for &machine in machines {
        isolate(machine, false);
        site.boot(machine);
    }
    model().end_outage(outage);
}

async fn strike(site: &Site, fault: Fault) {
    let (hosts, nodes) = (site.plan.host_machines(), site.plan.node_machines());
    let machine = match fault {
        KilledNode | KilledClient | PausedNode | IsolatedNode | FullDrives => pick(&nodes),
        CutLink | SlowLink | ClockStep => pick(&[hosts.clone(), nodes].concat()),
        _ => site.plan.unlucky_host.unwrap_or_else(|| pick(&hosts)),
    };
    // Half of the faults are short, and end while the cluster is still reacting to them.
    let time = Duration::from_millis(1000 + below(pick(&[12, site.plan.longest_fault_s]) * 1000) as u64);
    let (peer, is_outage) = (
        pick(&Vec::from_iter(hosts.iter().copied().filter(|host| *host != machine))),
        !matches!(fault, FullDrives | Quota | Capacity | DrainedHost | ClockStep),
    );
    // A host's drives are idle most of the time, so a fault waits a little for a write.
    let latest = os::now() + Duration::from_millis(pick(&[0, 500]));
    if hosts.contains(&machine) {
        until_writing(machine, latest).await;
    }
    // Otherwise the end of a short fault would also end a longer one, whose outage would go on excusing errors.
    let target = match fault {
        SlowDisk | HungDisk | FailingDrive | FullMetadataDisk => Some((SlowDisk, machine)),
        Quota | Capacity | FullDrives => Some((fault, Machine(0))),
        KilledClient => Some((KilledNode, machine)),
        KilledHost | KilledNode | SlowLink | BrokenTier | DrainedHost => Some((fault, machine)),
        _ => None,
    };
    if target.is_some_and(|target| !model().struck.insert(target)) {
        return;
    }
    model().count("faults");
    let what = if matches!(fault, Quota | Capacity | FullDrives | Blackout) {
        format!("{fault:?}")
    } else {
        format!("{fault:?} of {}", site::name(machine))
    };
    tracing::info!("{what} for {time:.1?}");
    let during = async |set: &dyn Fn(bool)| {
        set(true);
        lead_up(time).await;
        set(false);
    };
    let host =
        if matches!(fault, CutLink | SlowLink) { Some(peer) } else { Some(machine).filter(|it| hosts.contains(it)) };
    let outage = is_outage.then(|| model().begin_outage(host));
    match fault {
        KilledHost | KilledNode => during(&|on| if on { site.kill(machine) } else { site.boot(machine) }).await,
        KilledClient => {
            // A guard that has not finished by the end is killed too.
            during(&|on| if on { site.kill_client(machine) } else { site.kill(machine) }).await;
            site.boot(machine);
        }
        PowerLoss => power_off(site, &[machine], lead_up(time)).await,
        Blackout => power_off(site, &hosts, lead_up(time)).await,
        PausedHost | PausedNode => {
            let process = site.process(machine);
            during(&|on| process.iter().for_each(|it| if on { it.pause() } else { it.resume() })).await;
        }
        CutLink => {
            let ways = pick(&[vec![(machine, peer)], vec![(peer, machine)], vec![(machine, peer), (peer, machine)]]);
            ways.iter().for_each(|way| tracing::info!("from {} to {}", site::name(way.0), site::name(way.1)));
            during(&|on| ways.iter().for_each(|&(from, to)| cut(from, to, on))).await;
        }
        IsolatedHost | IsolatedNode => during(&|on| isolate(machine, on)).await,
        SlowLink => {
            during(&|on| change_link(machine, peer, |link| link.jitter_ms = if on { pick(&[5, 200, 3000]) } else { 0 }))
                .await
        }
        ClockStep => {
            let secs = pick(&[5, 3600, 400 * 86_400]) * pick(&[1, -1]);
            tracing::info!(secs);
            during(&|on| machine.step_clock(if on { secs } else { -secs })).await;
        }
        FullDrives | Quota | Capacity | DrainedHost => administer(site, fault, machine, time).await,
        _ => break_device(site, fault, machine, time).await,
    }
    outage.into_iter().for_each(|outage| model().end_outage(outage));
    model().struck.retain(|other| Some(*other) != target);
    tracing::info!("{what} has ended");
}

async fn break_device(site: &Site, fault: Fault, host: Machine, time: Duration) {
    let drive = Device::Drive(below(site.plan.all_drives()));
    let (device, condition) = match fault {
        SlowDisk => (pick(&[drive, Device::Metadata]), Condition::Slow(pick(&[20, 300, 3000]))),
        HungDisk => (pick(&[drive, Device::Metadata]), Condition::Hung),
        FailingDrive => (drive, Condition::Failing),
        FullMetadataDisk => (Device::Metadata, Condition::Full),
        _ => (Device::Tier, pick(&[Condition::Hung, Condition::Failing, Condition::Full, Condition::Slow(3000)])),
    };
    tracing::info!(?device, ?condition);
    host.set_condition(device, condition);
    lead_up(time).await;
    host.set_condition(device, Condition::Healthy);
    // A host takes a failed drive back only when it starts.
    if device == drive && (fault == FailingDrive || time > Duration::from_secs(10)) && site.process(host).is_some() {
        site.kill(host);
        site.boot(host);
    }
}

async fn administer(site: &Site, fault: Fault, machine: Machine, time: Duration) {
    let limit = (fault != DrainedHost).then(|| model().begin_limit());
    let (user, size) = (format!("{FILESYSTEM} --user {}", USER.uid), pick(&["2MiB", "5MiB", "10MiB"]));
    let set = async |is_on: bool| {
        let size = if is_on { size } else { "1TiB" };
        match fault {
            Quota => site.run::<quota::Set>(&format!("{user} --hard-limit {size}")).await.map(drop),
            DrainedHost => {
                site.run::<Drain>(&(site::name(machine) + if is_on { "" } else { " --cancel" })).await.map(drop)
            }
            Capacity => site.run::<settings::Update>(&format!("{FILESYSTEM} --capacity {size}")).await.map(drop),
            _ => {
                model().filler = is_on.then_some(machine);
                Ok(())
            }
        }
    };
    for is_on in [true, false] {
        let mut window = model().open_window();
        while let Err(error) = set(is_on).await {
            // The files are larger already, or the other hosts cannot take the data.
            if is_on && (error.to_string().contains("more than a capacity") || crate::changes::is_refusal(&error)) {
                break;
            }
            assert!(!model().close_window(window).is_calm, "{fault:?}: {error:#}");
            // Another fault is still in effect.
            sleep(Duration::from_secs(5)).await;
            window = model().open_window();
        }
        lead_up(if is_on { time } else { Duration::ZERO }).await;
    }
    limit.into_iter().for_each(|limit| model().end_limit(limit));
}

async fn destroy(site: &Site, fault: Fault, host: Machine, backup: &Backup) {
    let drive = below(site.plan.all_drives());
    tracing::info!("{fault:?} of {}", site::name(host));
    if matches!(fault, FlippedBits | MisdirectedWrites) {
        (0..pick(&[1, 30])).for_each(|_| match fault {
            FlippedBits => host.flip_bit(drive, FIRST_SEGMENT),
            _ => host.misdirect_write(drive, crate::chunks::record_blocks),
        });
        lead_up(Duration::from_secs(3)).await;
        // Health cannot know of damage that nothing has read.
        return eventually("a clean scrub", async || {
            let scrub = site.run::<Scrub>("").await?;
            anyhow::ensure!(scrub.clean, "{scrub:?}");
            Ok(())
        })
        .await;
    }
    power_off(site, &[host], async {
        match fault {
            OldDrive => host.restore_drive(drive, backup),
            OldStore => host.restore_store(backup),
            _ => std::fs::remove_dir_all(format!("{}/meta", site::name(host))).expect("the host has a store"),
        }
        lead_up(Duration::from_millis(below(8000) as u64)).await;
    })
    .await;
}
