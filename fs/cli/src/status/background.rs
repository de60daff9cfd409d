//! The lines of `forebay status` on racks, rewrites, scrubs and paused work.

use forebay_admin::status::{Progress, Status};
use forebay_control::text::short_duration;

use crate::output::bytes;

/// The line that says which racks may fail, if there are any.
pub fn racks(status: &Status) -> Option<String> {
    let unsafe_racks: Vec<&str> = status.racks.iter().filter(|it| !it.may_fail).map(|it| it.name.as_str()).collect();
    let count = Some(status.racks.len()).filter(|count| *count > 0)?;
    Some(match unsafe_racks.len() {
        0 => format!("racks   {count}: any 1 rack may fail"),
        all if all == count => format!("racks   {count}: no rack may fail"),
        _ => format!("racks   {count}: any 1 rack may fail, except {}", unsafe_racks.join(", ")),
    })
}

pub fn lines(status: &Status) -> Vec<String> {
    let (work, mut lines) = (&status.background, Vec::new());
    if let Some(rewrite) = &work.rewrite {
        let reasons = [
            (rewrite.sparse_bytes, "in sparse stripes".to_owned()),
            (rewrite.code_bytes, format!("to convert to {}", status.geometry)),
            (rewrite.placement_bytes, "in oversized or draining groups".to_owned()),
            (rewrite.class_bytes, "to or from warm drives".to_owned()),
        ];
        let reasons = reasons.iter().filter(|(left, _)| *left > 0).map(|(left, why)| format!("{} {why}", bytes(*left)));
        lines.push(format!("REWRITE {}{}", reasons.collect::<Vec<_>>().join(", "), pace(rewrite.progress)));
    }
    let weakest = status.redundancy.as_ref().and_then(|state| state.weakest_geometry.as_ref());
    if let Some(code) = weakest.filter(|code| **code != status.geometry) {
        lines.push(format!("CODES   the weakest code that still holds data is {code}"));
    }
    lines.extend(work.compaction.map(|it| format!("COMPACT {} in evicted packs{}", bytes(it.left_bytes), pace(it))));
    lines.extend(work.scrub.map(|scrub| format!("SCRUB   {} to read{}", bytes(scrub.left_bytes), pace(scrub))));
    if !work.paused.is_empty() {
        let paused: Vec<String> = work.paused.iter().map(ToString::to_string).collect();
        lines.push(format!("PAUSED  {}: see 'forebay cluster set --resume'", paused.join(", ")));
    }
    lines
}

fn pace(Progress { bytes_per_sec, eta_s, .. }: Progress) -> String {
    eta_s.map_or_else(String::new, |left| format!(": {}/s, about {} left", bytes(bytes_per_sec), short_duration(left)))
}
