//! The rules about hosts, drives, redundancy and space.

use forebay_control::text::{short_duration, short_size};
use forebay_wire::map::DriveClass;
use forebay_wire::report::{HostReport, MetadataDisk};
use forebay_wire::scrub::DamageKind;

use super::Severity::{Critical, Info, Warning};
use super::{FULL_PERCENT, Findings, NEARLY_FULL_PERCENT, count, disk_fullness};
use crate::status::{Background, Capacity, Drive, DriveCondition, Filesystem, Host, Rack, Redundancy, Status};

/// A steady growth that fills the hot tier within this time is reported before it is nearly full.
const FILLING_WITHIN_S: u64 = 3600;
pub(super) fn check(status: &Status, found: &mut Findings) {
    if let Some(error) = &status.error {
        let remedy = if error.rejected {
            "use the cluster's key and the same release as its hosts"
        } else {
            "check the network, and 'systemctl status forebayd@*' on the storage hosts"
        };
        let cause = format!("the cluster does not report its state: {}", error.reason);
        found.add(Critical, "cluster-unreachable", "cluster", cause, remedy);
    }
    for entry in &status.hosts {
        host(entry, found);
        if let Some(report) = &entry.report {
            metadata_disk(&entry.name, &report.metadata_disk, found);
            scrub(&entry.name, report, found);
            if let Some(problem) = &report.key_problem {
                let cause = format!("host {} cannot unwrap the key of {problem}", entry.name);
                let remedy = if problem.ends_with(forebay_cluster::recovery::LOST_RECORD) {
                    "run 'forebay fs delete' for it, and clone or download it again"
                } else {
                    "restore its master key or the key service before more hosts restart: a new mount needs one host \
                     that has the key in memory"
                };
                found.add(Critical, "key-unavailable", &entry.name, cause, remedy);
            }
            if let Some(problem) = &report.rdma_problem {
                let cause = format!("host {} has an RDMA device but serves chunks over TCP: {problem}", entry.name);
                let remedy = "give the device an address and see the host's log, or start forebayd with --rdma off";
                found.add(Warning, "rdma-unused", &entry.name, cause, remedy);
            }
        }
    }
    for entry in &status.drives {
        drive(entry, found);
    }
    let lost = status.lost_stripes();
    if lost > 0 {
        let cause = format!("data is lost: too few chunks are left of {}", count(lost as usize, "stripe"));
        found.add(Critical, "data-lost", "cluster", cause, crate::status::LOST_DATA_REMEDY);
    }
    if let Some(state) = &status.redundancy {
        availability(state, found);
        redundancy(state, lost, found);
        racks(&status.racks, state.racks_suffice, found);
    }
    background(&status.background, found);
    warm_drives(status, found);
    warm_drain(status, found);
    if let Some(space) = &status.capacity {
        capacity(space, &status.drives, found);
    }
    for entry in &status.filesystems {
        filesystem(entry, found);
    }
}

fn filesystem(Filesystem { name, usage, .. }: &Filesystem, found: &mut Findings) {
    let Some((used_bytes, Some(total_bytes))) = usage.map(|usage| (usage.hot_bytes, usage.capacity_bytes)) else {
        return;
    };
    let free_bytes = total_bytes.saturating_sub(used_bytes);
    let percent = Capacity { total_bytes, used_bytes, free_bytes, ..Capacity::default() }.used_percent();
    let (severity, code) = if percent >= FULL_PERCENT {
        (Critical, "filesystem-full")
    } else if percent >= NEARLY_FULL_PERCENT {
        (Warning, "filesystem-nearly-full")
    } else {
        return;
    };
    let (total, free) = (short_size(total_bytes), short_size(free_bytes));
    let cause = format!("filesystem {name} uses {percent:.0} % of its capacity of {total}, with {free} free");
    let remedy = "remove files, evict data with 'forebay fs evict', or run 'forebay fs update --capacity'";
    found.add(severity, code, name, cause, remedy);
}

pub(super) fn host(host: &Host, found: &mut Findings) {
    let name = &host.name;
    if host.address == forebay_wire::map::HostEntry::LOST_ADDRESS {
        let remedy =
            "return its drives with 'forebay cluster recover', or drain it and run 'forebay cluster host remove'";
        found.add(
            Warning,
            "host-down",
            name,
            format!("host {name} was absent from a recovery, and is locked out"),
            remedy,
        );
    } else if !host.up {
        let remedy = "check its power, its network and 'systemctl status forebayd@*'; if it is lost, add a host, and run \
                      'forebay cluster host drain' and then 'forebay cluster host remove'";
        found.add(Warning, "host-down", name, format!("host {name} ({}) is down", host.address), remedy);
    } else if let Some(error) = &host.error {
        let cause = format!("host {name} counts as up but does not respond to this machine: {error}");
        found.add(Warning, "host-unreachable", name, cause, "check the host, and the network and firewall on the way");
    } else if host.slow {
        let cause = format!("host {name} is much slower than the others");
        found.add(Warning, "host-slow", name, cause, "check its load, its network and its metadata disk");
    }
    if host.counters.as_ref().is_some_and(|all| all.get(forebay_wire::stats::FAILING_PURGES) > 0) {
        let cause = format!("host {name} keeps failing to purge a filesystem");
        found.add(
            Warning,
            "purge-failing",
            name,
            cause,
            "fix the cause that 'forebay events' gives; it resumes by itself",
        );
    }
    if host.draining {
        let remedy = "remove it once 'forebay status' shows it as drained";
        found.add(Info, "host-draining", name, format!("host {name} gets no new data"), remedy);
    }
}

fn metadata_disk(host: &str, disk: &MetadataDisk, found: &mut Findings) {
    let MetadataDisk { path, total_bytes, free_bytes, failure } = disk;
    if let Some(failure) = failure {
        let remedy = "if its disk is full, free some space, and it restarts by itself; otherwise see its log";
        found.add(Critical, "metadata-failed", host, format!("host {host} serves no metadata: {failure}"), remedy);
    }
    let Some((severity, percent)) = disk_fullness(*total_bytes, *free_bytes) else { return };
    let code = if severity == Critical { "metadata-disk-full" } else { "metadata-disk-nearly-full" };
    let cause = format!(
        "the metadata disk of host {host} is {percent:.0} % full, with {} free at {path}",
        short_size(*free_bytes)
    );
    found.add(severity, code, host, cause, "free space on that filesystem or enlarge it, or remove files");
}

fn scrub(host: &str, report: &HostReport, found: &mut Findings) {
    for damage in &report.findings.damage {
        let (severity, noun) = match damage.kind {
            DamageKind::ReplicaReplaced => (Warning, "wrong metadata replica"),
            DamageKind::ReplicasDiffer => (Critical, "metadata difference"),
            DamageKind::EvictedFile => (Critical, "unreadable evicted file"),
            DamageKind::ImportedFile => (Warning, "unreadable imported file"),
            DamageKind::UploadedFile => (Critical, "damaged uploaded file"),
        };
        let example = damage.examples.first().map_or("", String::as_str);
        let cause = format!("the last scrub of {host} found {}, such as {example}", count(damage.count as usize, noun));
        found.add(severity, damage.kind.code(), host, cause, damage.kind.remedy());
    }
}

fn drive(drive: &Drive, found: &mut Findings) {
    let subject = format!("drive-{}", drive.id);
    let mut warn = |code, what: &str, remedy| {
        let path = drive.path.as_ref().map_or_else(String::new, |path| format!(" ({path})"));
        found.add(Warning, code, &subject, format!("{subject} of {}{path} {what}", drive.host), remedy);
    };
    match drive.state {
        // The alert about a host covers its drives.
        DriveCondition::Down | DriveCondition::Unknown => return,
        DriveCondition::Up => {}
        DriveCondition::Failed => {
            let what = format!("has failed: {}", drive.failure.as_deref().unwrap_or("its host cannot use it"));
            return warn(
                "drive-failed",
                &what,
                "if it stays so for minutes, replace it: see 'forebay cluster drive --help'",
            );
        }
        DriveCondition::Slow => warn("drive-slow", "is much slower than the others", "check its SMART data"),
        DriveCondition::Damaging => warn("drive-damaging", "keeps corrupting chunks", "drain and replace it"),
    }
    if drive.damaged_chunks > 0 {
        let what = format!("has {} to repair", count(drive.damaged_chunks as usize, "corrupt chunk"));
        warn("chunks-damaged", &what, "they are repaired from parity; if they stay, run 'forebay scrub'");
    }
    // No write needs a warm drive. The policy reports what it cannot move there.
    if drive.full && drive.class == DriveClass::Hot {
        warn("drive-full", "has no room for new data", "remove or evict files, or add drives");
    }
}

fn availability(state: &Redundancy, found: &mut Findings) {
    let mut critical = |code, cause| {
        found.add(Critical, code, "cluster", cause, "bring back the hosts and drives that are down");
    };
    if state.unreadable_groups > 0 {
        let groups = count(state.unreadable_groups, "placement group");
        critical("data-unavailable", format!("too few drives are up to read the data of {groups}"));
    } else if state.exposed_groups > 0 {
        let groups = count(state.exposed_groups, "placement group");
        critical("data-at-risk", format!("one more failure makes the data of {groups} unreadable"));
    }
    if !state.writable {
        critical("writes-blocked", "too few hosts are up to write safely, so writes wait".into());
    }
    for host in &state.stalled_hosts {
        let cause = format!("a metadata replica on host {host} applies no entries, and does not count");
        found.add(Warning, "replica-stalled", host, cause, "check that host's log and its metadata disk");
    }
    if state.leaderless_shards > 0 {
        let cause = format!("no leader for {}", count(state.leaderless_shards, "metadata shard"));
        let remedy = "an election takes seconds; if this stays, bring back the hosts that 'forebay status -v' lists";
        found.add(Warning, "shards-leaderless", "cluster", cause, remedy);
    }
}

fn redundancy(state: &Redundancy, lost_stripes: u64, found: &mut Findings) {
    let mut warn = |code, cause, remedy| found.add(Warning, code, "cluster", cause, remedy);
    let mut parts = Vec::new();
    if state.awaited_drives + state.blocked_drives > 0 {
        parts.push(format!("{} down or leaving", count(state.awaited_drives + state.blocked_drives, "drive")));
    }
    let repairable = state.degraded_stripes.saturating_sub(lost_stripes);
    if repairable > 0 {
        parts.push(format!("{} with missing chunks", count(repairable as usize, "stripe")));
    }
    if let Some(rebuild) = &state.rebuild {
        let left = rebuild.eta_s.map_or_else(String::new, |left| format!(", about {} left", short_duration(left)));
        parts.push(format!("{} of {} rebuilt{left}", short_size(rebuild.done_bytes), short_size(rebuild.total_bytes)));
    }
    if !parts.is_empty() {
        let remedy = "bring back what is down, or wait for the rebuild; 'forebay status' shows its progress";
        warn("data-degraded", format!("data lacks redundancy: {}", parts.join("; ")), remedy);
    }
    if state.blocked_drives > 0 {
        let cause = format!("no other host can take the data of {}", count(state.blocked_drives, "drive"));
        warn("rebuild-blocked", cause, "add a host, or bring one back");
    }
    if let Some(reason) = state.rebuild.as_ref().and_then(|rebuild| rebuild.stalled.as_ref()) {
        warn("rebuild-stalled", format!("the rebuild is stalled: {reason}"), "fix that cause; it resumes by itself");
    }
    if state.metadata_hosts_missing > 0 {
        let cause = format!("metadata lacks {} for its replicas", count(state.metadata_hosts_missing, "host"));
        warn("metadata-degraded", cause, "add a host, or bring one back");
    } else if state.copying_shards > 0 {
        let cause = format!("the replicas of {} are still being copied", count(state.copying_shards, "metadata shard"));
        warn("metadata-degraded", cause, "stop no host until this ends; if it stays, see the hosts' logs");
    }
    if let Some(host) = &state.no_room_for_host {
        let cause = format!("if {host} failed, the other hosts would lack the space to rebuild its data");
        warn("no-room-to-rebuild", cause, "add drives or hosts, or remove files");
    }
    if let Some(drive) = state.no_room_for_drive {
        let cause = format!("if drive-{drive} failed, the other drives of its host would lack the space for its data");
        warn("no-room-to-rebuild", cause, "add drives or hosts, or remove files");
    }
}

fn racks(racks: &[Rack], suffice: bool, found: &mut Findings) {
    let remedy = match suffice {
        true => {
            "wait: chunks and replicas move to other racks while those are up and have space, and balancing is not paused"
        }
        false => "add hosts in other racks: with a K+M code, a rack may hold M of K+M chunks, and M of 2M+1 replicas",
    };
    for Rack { name, .. } in racks.iter().filter(|rack| rack.holds_too_much) {
        let cause = format!("if rack {name} failed, data or metadata would be unavailable");
        found.add(Warning, "rack-unsafe", name, cause, remedy);
    }
}

fn background(work: &Background, found: &mut Findings) {
    for paused in &work.paused {
        let remedy = format!("run 'forebay cluster set --resume {paused}'");
        found.add(
            Info,
            "work-paused",
            &paused.to_string(),
            format!("the background work '{paused}' is paused"),
            &remedy,
        );
    }
    let Some(rewrite) = &work.rewrite else { return };
    for host in &rewrite.stalled_hosts {
        let cause = format!("host {host} has been unable to rewrite stripes for ten minutes");
        found.add(Warning, "rewrite-stalled", host, cause, "fix the cause that its log gives; it resumes by itself");
    }
}

fn warm_drives(status: &Status, found: &mut Findings) {
    let Ok(code) = status.geometry.parse::<forebay_types::Geometry>() else { return };
    let warm = status.drives.iter().filter(|drive| drive.class == DriveClass::Warm && !drive.draining);
    let hosts = std::collections::BTreeSet::from_iter(warm.map(|drive| &drive.host)).len();
    if (1..code.width()).contains(&hosts) {
        let cause = format!(
            "the warm drives take no data: they are on {}, and {code} needs {}",
            count(hosts, "host"),
            code.width()
        );
        found.add(
            Warning,
            "warm-too-few",
            "cluster",
            cause,
            "run 'forebay cluster drive add --class warm' for more hosts",
        );
    }
}

fn warm_drain(status: &Status, found: &mut Findings) {
    let is_given_up = status.drives.iter().any(|drive| drive.class == DriveClass::Warm && drive.draining);
    let Some((rewrite, hot)) = status.background.rewrite.as_ref().zip(status.capacity.as_ref()) else { return };
    if is_given_up && rewrite.placement_bytes > hot.free_bytes {
        let [left, free] = [rewrite.placement_bytes, hot.free_bytes].map(short_size);
        let cause = format!("the draining warm drives hold {left}, and the hot drives have only {free} free");
        let remedy = "add hot drives, remove or evict files, or run 'forebay cluster drive drain --cancel'";
        found.add(Warning, "warm-drain-no-room", "cluster", cause, remedy);
    }
}

fn capacity(space: &Capacity, drives: &[Drive], found: &mut Findings) {
    let percent = space.used_percent();
    let hot = drives.iter().filter(|drive| drive.class == DriveClass::Hot);
    let up = hot.clone().filter(|drive| !matches!(drive.state, DriveCondition::Down | DriveCondition::Failed));
    let most_drives_full = hot.filter(|drive| drive.full).count() * 2 > up.count();
    let forecast = space.trend.and_then(|trend| Some((trend.window_s, trend.full_in_s?)));
    let is_filling = forecast.is_some_and(|(_, full_in_s)| full_in_s <= FILLING_WITHIN_S);
    let (severity, code) = if percent >= FULL_PERCENT || most_drives_full {
        (Critical, "capacity-full")
    } else if percent >= NEARLY_FULL_PERCENT {
        (Warning, "capacity-nearly-full")
    } else if is_filling {
        (Warning, "capacity-filling")
    } else {
        return;
    };
    let mut cause = format!("the hot tier is {percent:.0} % full, with {} free", short_size(space.free_bytes));
    if space.reserved_bytes > 0 {
        cause += &format!("; fallocate has reserved {}", short_size(space.reserved_bytes));
    }
    if space.silent_granted_bytes > 0 {
        cause += &format!("; silent nodes hold {}", short_size(space.silent_granted_bytes));
    }
    if let Some((window_s, full_in_s)) = forecast {
        let (window, left) = (short_duration(window_s), short_duration(full_in_s));
        cause += &format!("; at the rate of the last {window} it is full in {left}");
    }
    let remedy = "remove files, evict data with 'forebay fs evict', or add drives; 'forebay top' shows the writers";
    found.add(severity, code, "cluster", cause, remedy);
}
