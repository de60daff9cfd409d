//! The benchmark: runs the same workloads on Forebay, on the local disk and on other filesystems.
//!
//! Each filesystem under test (a [`place`]) is measured in turn. The baseline filesystems ([`peers`]) start after
//! Forebay has stopped, so they do not compete for memory or CPU. A metric ends when the daemons are [`quiet`], and
//! includes its [`cost`]. The machine may have other load, so the [`report`] focuses on ratios,
//! and several [`runs`] give their range.
//!
//! * Workloads: [`fio`] (sequential and random I/O), [`files`] (create, stat, read, remove), [`small`] (a dataset of
//!   small files), [`mounts`] (several clients), [`cross_node`] (a shared file, `rclone`), [`train`] (PyTorch),
//!   [`existing`] (every call, on old files), [`shuffled`] (one epoch) and [`ior`] (IOR and mdtest).
//! * Ceilings for this machine: [`fuse`] (any FUSE daemon), [`quorum`] (any replicated log) and [`fio::drives`].
//! * Forebay only: [`failover`], [`degraded`] and [`packing`], because a local disk has no host to lose and no extent
//!   map to defragment; [`directory`], which measures memory for one very large directory; and [`bypass`], which
//!   compares Forebay's own I/O paths. [`jobs`] compares staged jobs with plain ones, and [`staging`]
//!   compares transfers from and to S3 with `rclone`. [`snapshots`] compares a large filesystem with a small one,
//!   [`nodes`] a large job with a small one, [`cpu`] processor time with a floor,
//!   [`models`] the ways to load a model, and [`security`] connections with and without TLS.

pub mod accounting;
pub mod against;
pub mod background;
pub mod bypass;
pub mod cost;
pub mod cpu;
pub mod cross_node;
pub mod dedup;
pub mod degraded;
pub mod directory;
pub mod existing;
pub mod failover;
pub mod files;
pub mod fio;
pub mod fuse;
pub mod gateways;
pub mod ior;
pub mod jobs;
pub mod journal;
pub mod models;
pub mod mounts;
pub mod nodes;
pub mod options;
pub mod ours;
pub mod packing;
pub mod peers;
pub mod place;
pub mod python;
pub mod queue;
pub mod quiet;
pub mod quorum;
pub mod report;
pub mod runs;
pub mod security;
pub mod shuffled;
pub mod small;
pub mod snapshots;
pub mod staging;
pub mod train;
pub mod usage;
pub mod workload;

use std::io::Write;
use std::path::Path;

use serde::Serialize;

use self::fuse::Fuse;
pub use self::options::Options;
use self::options::{
    ACCOUNTING, ALONE, APART, BACKGROUND, BYPASS, CPU, CROSS_NODE, DEDUP, DEGRADED, DIRECTORY, EXISTING, FAILOVER,
    GATEWAYS, GPU, GROUPS, IOR, JOBS, JOURNAL, MAPPED, MDTEST, NODES, PACKING, PYTHON, SCALE, SECURITY, SHUFFLED,
    SNAPSHOTS, STAGING_HOSTS, STAGING_IMPORT, STAGING_RATES, TRAIN,
};
use self::ours::Ours;
use self::peers::{Peer, Running};
use self::place::{Local, Place};
use self::report::{Kind, Measured, Report};
use self::usage::Usage;
use crate::cluster::ClusterSettings;
use crate::error::{Context, LabError};

const PAIRS: u32 = 60;
/// Only warnings, and the line by which a host is ready. For `--against`, its target in 0.4.0 is there too.
const HOST_LOG: &str = "warn,forebay_server::program=info,forebayd=info";

/// Runs the benchmark and prints the results. If one filesystem fails, the others are still measured, and all failures
/// are reported at the end.
pub fn run(options: &Options) -> Result<(), LabError> {
    if let Some(other) = &options.against {
        return save(options, &against::run(other, options.pairs.unwrap_or(PAIRS))?);
    }
    crate::cluster::TRUSTS_NETWORK.store(options.trusted_network, std::sync::atomic::Ordering::Relaxed);
    let mut failures = Failures::default();
    // Install before any lab starts: nodes see this machine's programs, which must not change while they run.
    let mut peers = options.peers.clone();
    peers.retain(|peer| peer.install().map_err(|error| failures.add(peer.label(), &error)).is_ok());
    repeat(options, failures, |failures| run_once(options, &peers, failures))
}

/// The first line of each error so far.
#[derive(Default)]
struct Failures(Vec<String>);

impl Failures {
    fn add(&mut self, label: &str, error: &LabError) {
        eprintln!("\n{label} failed: {error}");
        // The first line of this error is a heading, and the cause follows it.
        let cause = if let LabError::Bench(cause) = error { cause.clone() } else { error.to_string() };
        self.0.push(format!("{label}: {}", cause.lines().next().unwrap_or_default()));
    }
}

/// Does all runs, also after one has failed, and prints and saves what they have measured.
fn repeat(
    options: &Options,
    mut failures: Failures,
    mut run: impl FnMut(&mut Failures) -> Report,
) -> Result<(), LabError> {
    let mut figures = Vec::new();
    for _ in 0..options.runs {
        let report = run(&mut failures);
        print!("{}", report.tables());
        figures.extend(report.figures());
    }
    if options.runs == 1 {
        save(options, &figures)?;
    } else {
        let summaries = runs::summarise(figures);
        print!("\n{}", runs::table(&summaries));
        save(options, &summaries)?;
    }
    if failures.0.is_empty() { Ok(()) } else { Err(LabError::Bench(failures.0.join("\n"))) }
}

/// Measures each filesystem in turn, on new servers.
fn run_once(options: &Options, peers: &[Peer], failures: &mut Failures) -> Report {
    let mut report = Report::default();
    if GROUPS.into_iter().any(|group| !APART.contains(&group) && options.wants(group)) {
        ours_and_local(options, &mut report).unwrap_or_else(|error| failures.add(Ours::LABEL, &error));
    }
    apart(options, &mut report).unwrap_or_else(|error| failures.add(Ours::LABEL, &error));
    if options.one_host {
        without_redundancy(options, &mut report).unwrap_or_else(|error| failures.add(Ours::ONE_HOST, &error));
    }
    for &peer in peers {
        peer_alone(peer, options, &mut report).unwrap_or_else(|error| failures.add(peer.label(), &error));
    }
    report
}

/// The number of clients that the selected groups need.
fn clients(options: &Options) -> usize {
    if options.wants(SCALE) { mounts::MAX_MOUNTS } else { 2 }
}

/// Measures Forebay and the local disk, group by group.
fn ours_and_local(options: &Options, report: &mut Report) -> Result<(), LabError> {
    let clients = clients(options);
    let mut ours = Ours::start(clients, ClusterSettings::default().shards)?;
    let local = Local::of(&ours.clients()[0], clients)?;
    let limits = [Fuse::start(&ours.clients()[0], Fuse::LABEL)?, Fuse::start(&ours.clients()[0], Fuse::FAR)?];
    for group in GROUPS.into_iter().filter(|group| !APART.contains(group) && options.wants(group)) {
        if group == FAILOVER {
            add(report, Ours::LABEL, failover::measure(&mut ours.at)?);
            continue;
        }
        if group == PACKING {
            add(report, Ours::LABEL, packing::measure(&ours)?);
            continue;
        }
        if group == DEGRADED {
            add(report, Ours::LABEL, degraded::measure(&mut ours)?);
            continue;
        }
        for place in [&ours as &dyn Place, &local] {
            add(report, place.label(), measure(group, place, options)?);
        }
        for limit in limits.iter().filter(|limit| limit.has(group)) {
            let mut measured = measure(group, limit, options)?;
            measured.retain(|one| limit.limits(&one.metric));
            add(report, limit.label(), measured);
        }
        match group {
            "seq" => add(report, fio::DRIVES, fio::drives(&local)?),
            "sync" => add(report, quorum::LABEL, quorum::measure(&local.outside(0)?.join("quorum"))?),
            _ => {}
        }
    }
    ours.end()?;
    if options.wants(DEGRADED) {
        add(report, Ours::LABEL, degraded::rebuild()?);
    }
    if options.wants(SCALE) {
        add(report, Ours::LABEL, mounts::scale_fewer_shards(options.files_of_mount())?);
    }
    Ok(())
}

/// Measures the groups that start a cluster of their own.
fn apart(options: &Options, report: &mut Report) -> Result<(), LabError> {
    if options.wants(TRAIN) {
        let ours = Ours::start(1, ClusterSettings::default().shards)?;
        add(report, Ours::LABEL, train::paths::measure(&ours)?);
        ours.end()?;
    }
    if options.wants(NODES) {
        let mut ours = Ours::start(1, nodes::SHARDS)?;
        for step in nodes::STEPS {
            add(report, Ours::LABEL, step(&mut ours)?);
        }
        ours.end()?;
    }
    if options.wants(DIRECTORY) {
        let ours = Ours::start(directory::CLIENTS, directory::SHARDS)?;
        for step in directory::STEPS {
            add(report, Ours::LABEL, step(&ours, options.entries)?);
        }
        ours.end()?;
    }
    for group in [BYPASS, CPU, MAPPED, ACCOUNTING, JOURNAL, SNAPSHOTS].into_iter().filter(|group| options.wants(group))
    {
        let ours = Ours::start(1, ClusterSettings::default().shards)?;
        let measured = match group {
            BYPASS => bypass::measure(&ours, options.files),
            CPU => cpu::measure(&ours),
            MAPPED => models::mapped(&ours),
            ACCOUNTING => accounting::measure(&ours),
            JOURNAL => journal::measure(&ours),
            _ => snapshots::measure(&ours, options.entries),
        };
        add(report, Ours::LABEL, measured?);
        ours.end()?;
    }
    if options.wants(GPU) {
        add(report, Ours::LABEL, models::gpu()?);
    }
    if options.wants(BACKGROUND) {
        add(report, Ours::LABEL, background::measure()?);
    }
    if options.wants(GATEWAYS) {
        add(report, Ours::LABEL, gateways::measure()?);
    }
    if options.wants(DEDUP) {
        add(report, Ours::LABEL, dedup::measure()?);
    }
    if options.wants(SECURITY) {
        add(report, Ours::LABEL, security::measure()?);
    }
    if options.wants(JOBS) {
        add(report, Ours::LABEL, jobs::measure()?);
    }
    for group in [STAGING_RATES, STAGING_HOSTS, STAGING_IMPORT].into_iter().filter(|group| options.wants(group)) {
        let results = match group {
            STAGING_RATES => staging::rates(),
            STAGING_HOSTS => staging::hosts(),
            _ => staging::import(options.objects),
        };
        results?.into_iter().for_each(|(label, measured)| add(report, label, vec![measured]));
    }
    Ok(())
}

/// The selected groups that also run on other filesystems.
fn common(options: &Options) -> Vec<&'static str> {
    GROUPS
        .into_iter()
        .filter(|group| !ALONE.contains(group) && !APART.contains(group) && options.wants(group))
        .collect()
}

/// Measures Forebay on one storage host, to show what redundancy costs when all hosts share one machine.
fn without_redundancy(options: &Options, report: &mut Report) -> Result<(), LabError> {
    let wanted = common(options);
    if wanted.is_empty() {
        return Ok(());
    }
    let ours = Ours::start_without_redundancy(clients(options))?;
    for group in wanted {
        add(report, Ours::ONE_HOST, measure(group, &ours, options)?);
    }
    ours.end()
}

/// Measures one baseline filesystem, alone on the machine. Stops at the first failed group, which leaves it unfit to
/// measure.
fn peer_alone(peer: Peer, options: &Options, report: &mut Report) -> Result<(), LabError> {
    let wanted = common(options);
    if wanted.is_empty() {
        return Ok(());
    }
    eprintln!("{:<8} starts", peer.label());
    let running = Running::start(peer, clients(options))?;
    for group in wanted {
        let measured = measure(group, &running, options).map_err(|error| running.explain(error))?;
        add(report, running.label(), measured);
    }
    running.end()
}

/// Measures a group, and the memory of the daemons after it.
fn measure(group: &str, place: &dyn Place, options: &Options) -> Result<Vec<Measured>, LabError> {
    let mut measured = match group {
        "seq" => fio::sequential(place),
        "rand" => fio::random(place),
        "sync" => fio::synchronous(place),
        "small" => small::measure(place, options.files),
        "tree" => files::tree(place, options.entries),
        "memory" => files::memory(place, options.entries),
        "shared" => mounts::shared(place, options.files_of_mount()),
        CROSS_NODE => cross_node::measure(place, options),
        PYTHON => python::measure(place),
        EXISTING => existing::measure(place, options.files),
        SHUFFLED => shuffled::measure(place, options.files),
        MDTEST => ior::mdtest(place, options.files_of_mount()),
        IOR => ior::ior(place),
        TRAIN => train::measure(place),
        SCALE => mounts::scale(place, options.files_of_mount()),
        _ => files::metadata(place, options.files),
    }?;
    if !place.servers().is_empty() {
        let (servers, clients) = Usage::of(place)?.resident();
        for (side, bytes) in [("server", servers), ("client", clients)] {
            measured.push(Measured::cost(format!("{group}_{side}_rss"), "MiB", bytes / f64::from(1 << 20)));
        }
    }
    Ok(measured)
}

/// Adds results to the report, and prints all but the costs as progress output.
fn add(report: &mut Report, label: &'static str, measured: Vec<Measured>) {
    for one in measured.iter().filter(|one| one.kind != Kind::Cost) {
        eprintln!("{label:<8} {:<34} {:>12.1} {}", one.metric, one.value, one.unit);
    }
    report.add(label, measured);
}

fn save(options: &Options, figures: &[impl Serialize]) -> Result<(), LabError> {
    options.json.iter().try_for_each(|path| write(path, figures).context(|| format!("write {}", path.display())))
}

fn write(path: &Path, figures: &[impl Serialize]) -> std::io::Result<()> {
    let mut out = std::fs::File::create(path)?;
    for figure in figures {
        writeln!(out, "{}", serde_json::to_string(figure)?)?;
    }
    Ok(())
}
