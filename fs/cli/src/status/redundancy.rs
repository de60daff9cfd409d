//! The redundancy part of `forebay status`: what is degraded, rebuild progress, and why a rebuild is blocked.

use forebay_admin::status::LOST_DATA_REMEDY;
use forebay_admin::status::slots::{lacking, lacks_sources, progress, repairable_and_lost, slots};
use forebay_cluster::{metadata_is_fully_replicated, missing_hosts, no_room, replica_count};
use forebay_control::text::short_duration;
use forebay_types::DriveId;
use forebay_wire::cluster::{ClusterStatus, WaitsFor};
use forebay_wire::map::ClusterMap;
use serde_json::{Value, json};

use crate::output::bytes;

/// Maximum number of stalled slots whose reasons are shown.
const REASONS_SHOWN: usize = 3;

/// The redundancy status as JSON.
pub fn as_json(status: &ClusterStatus) -> Value {
    let slots = slots(status);
    let (done_bytes, total_bytes, eta_s) = progress(status, &slots);
    let lacking = lacking(status);
    json!({
        "whole": slots.iter().all(|slot| slot.is_whole(&status.map))
            && lacking == 0
            && status.rebuild.waiting.is_empty()
            && status.rebuild.unheard.is_empty(),
        "metadata_whole": metadata_is_fully_replicated(status),
        "metadata_hosts_missing": missing_hosts(&status.map),
        "done_bytes": done_bytes, "total_bytes": total_bytes, "eta_s": eta_s,
        "bytes_per_sec": status.rebuild.bytes_per_sec,
        "lacking_stripes": lacking,
        "unheard_shards": status.rebuild.unheard.iter().map(|shard| shard.0).collect::<Vec<_>>(),
        "slots": slots.iter().map(|slot| json!({
            "group": slot.pg.0, "index": slot.index, "to": slot.to.0,
            "from": slot.from.iter().map(|drive| drive.0).collect::<Vec<_>>(),
            "whole": slot.is_whole(&status.map), "done_bytes": slot.done_bytes(), "total_bytes": slot.total_bytes(),
            "whole_in_shards": slot.told.iter().filter(|told| told.whole).count(), "reason": slot.reason(),
        })).collect::<Vec<_>>(),
        "waiting": status.rebuild.waiting.iter().map(|waiting| json!({
            "drive": waiting.drive.0, "slots": waiting.slots,
            "spare": waiting.what != WaitsFor::Spare,
            "left_ms": match waiting.what {
                WaitsFor::Return { left_ms } => Some(left_ms),
                WaitsFor::Spare => None,
            },
        })).collect::<Vec<_>>(),
        "no_room": no_room(status).map(|found| json!({
            "host": found.host.0, "drive": found.drive.map(|drive| drive.0),
            "live_bytes": found.live_bytes, "homeless_bytes": found.homeless_bytes,
        })),
        "rebuild_delay_ms": status.map.settings.rebuild_delay_ms,
        "rebuild_bytes_per_sec": status.map.settings.rebuild_bytes_per_sec,
    })
}

/// The redundancy status as lines of text; empty if everything is fully redundant and no slot is moving.
pub fn lines(status: &ClusterStatus, lost_stripes: u64) -> Vec<String> {
    let slots = slots(status);
    let mut lines = Vec::new();
    let (balanced, lost): (Vec<_>, Vec<_>) = slots.iter().partition(|slot| slot.is_whole(&status.map));
    for (what, slots) in [
        ("REBUILD {} slots of placement groups are being rebuilt on other drives", lost),
        ("BALANCE {} slots of placement groups are moving to emptier drives or other racks", balanced),
    ] {
        if slots.is_empty() {
            continue;
        }
        let (done, total, left) = progress(status, slots.iter().copied());
        let percent = (done * 100).checked_div(total).unwrap_or(0);
        let left = left.map_or_else(String::new, |seconds| format!(", about {} left", short_duration(seconds)));
        lines.push(format!(
            "{}: {} of {} done ({percent} %), {}/s{left}",
            what.replace("{}", &slots.len().to_string()),
            bytes(done),
            bytes(total),
            bytes(status.rebuild.bytes_per_sec),
        ));
        let stuck = slots.iter().filter_map(|slot| Some((slot, slot.reason()?)));
        lines.extend(
            stuck
                .take(REASONS_SHOWN)
                .map(|(slot, reason)| format!("        slot {} of {} is stalled: {reason}", slot.index, slot.pg)),
        );
    }
    for waiting in &status.rebuild.waiting {
        let drive = name(&status.map, waiting.drive);
        lines.push(match waiting.what {
            _ if lacks_sources(&status.map, waiting.drive) => {
                format!("DEGRADED {drive} is down, and too few other drives are up to rebuild it. Bring them back")
            }
            WaitsFor::Return { left_ms } => format!(
                "DEGRADED {drive} is down: its {} slots will be rebuilt on other drives unless it returns within {}",
                waiting.slots,
                short_duration(left_ms.div_ceil(1000))
            ),
            WaitsFor::Spare => format!(
                "DEGRADED {drive} has {} slots that cannot be rebuilt: every live host already holds a chunk of the \
                 same stripes. Add a host, or bring this one back",
                waiting.slots
            ),
        });
    }
    lines.extend(shortages(status));
    match status.rebuild.unheard.len() {
        0 => {}
        n => lines.push(format!("UNKNOWN the leaders of {n} shards have not yet reported their degraded stripes")),
    }
    let (repairable, lost) = repairable_and_lost(status, lost_stripes);
    if repairable > 0 {
        lines.push(format!(
            "LACKING {repairable} stripes are missing chunks; they are repaired when their drives are up"
        ));
    }
    if lost > 0 {
        lines.push(format!("LOST    {lost} stripes cannot be repaired; {LOST_DATA_REMEDY}"));
    }
    lines
}

/// Returns warnings about too few hosts for the metadata replicas, and too little free space to rebuild a host.
fn shortages(status: &ClusterStatus) -> Vec<String> {
    let mut lines = Vec::new();
    match missing_hosts(&status.map) {
        0 => {}
        missing => lines.push(format!(
            "DEGRADED metadata has {} of {} replicas on usable hosts (erasure code {}); the rest stay on hosts that \
             are down or draining. Add a host, or bring one back",
            replica_count(status.map.geometry).saturating_sub(missing),
            replica_count(status.map.geometry),
            status.map.geometry
        )),
    }
    if let Some(found) = no_room(status) {
        let host = status.map.host(found.host).map_or_else(|| found.host.to_string(), |host| host.name.clone());
        let (lost, others) = found.drive.map_or((host, "hosts"), |drive| (name(&status.map, drive), "drives"));
        lines.push(format!(
            "FULL    {} of the {} on {lost} could not be rebuilt if it failed: the other {others} lack the space. Add \
             drives or hosts, or remove files",
            bytes(found.homeless_bytes),
            bytes(found.live_bytes)
        ));
    }
    lines
}

fn name(map: &ClusterMap, drive: DriveId) -> String {
    match map.drive(drive).and_then(|entry| map.host(entry.host)) {
        Some(host) => format!("{drive} of {}", host.name),
        None => format!("{drive} (removed)"),
    }
}

#[cfg(test)]
#[path = "redundancy_tests.rs"]
mod tests;
