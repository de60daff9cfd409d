//! The text of `forebay fs list` and `forebay fs show`.

use forebay_admin::replies::access::Owner;
use forebay_admin::replies::filesystems::{FilesystemDetails, ListedFilesystem};
use forebay_program::console::printable;
use forebay_wire::access::ROOT_NAME;
use forebay_wire::meta::dedup::DedupMode;

use crate::output::{bytes, table};

pub fn list(all: &[ListedFilesystem]) -> String {
    if all.is_empty() {
        return "no filesystem yet: create one with 'forebay fs create NAME'".into();
    }
    let is_special = |Owner { organization, group, encrypted }: &Owner| {
        organization.as_ref().is_some_and(|name| name != ROOT_NAME) || group.is_some() || *encrypted == Some(true)
    };
    let has_owners = all.iter().any(|fs| is_special(&fs.owner));
    let mut heading =
        ["NAME", "USED", "SAVED", "FILES", "COMPRESSION", "HOT", "COLD", "CAPACITY"].map(str::to_owned).to_vec();
    let has_dedup = all.iter().any(|fs| fs.usage.dedup != DedupMode::Off || fs.usage.deduplicated_bytes > 0);
    heading.extend(["DEDUP", "DEDUPLICATED"].map(str::to_owned).into_iter().filter(|_| has_dedup));
    heading.extend(["ORG", "GROUP", "ENCRYPTED"].map(str::to_owned).into_iter().filter(|_| has_owners));
    let rows = all.iter().map(|ListedFilesystem { name, compression, usage, owner, .. }| {
        let (used, saved, files) = (bytes(usage.used_bytes), bytes(usage.saved_bytes), usage.used_files.to_string());
        let (hot, cold) = (bytes(usage.hot_bytes), bytes(usage.cold_bytes));
        let capacity = usage.capacity_bytes.map_or("-".into(), bytes);
        let mut row = vec![name.clone(), used, saved, files, compression.clone(), hot, cold, capacity];
        row.extend([usage.dedup.to_string(), bytes(usage.deduplicated_bytes)].into_iter().filter(|_| has_dedup));
        let Owner { organization, group, encrypted } = owner.clone();
        let more = [organization, group, encrypted.map(|is_it| if is_it { "yes" } else { "no" }.to_owned())];
        row.extend(more.map(|cell| cell.unwrap_or("-".into())).into_iter().filter(|_| has_owners));
        row
    });
    table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}

pub fn details(fs: &FilesystemDetails) -> String {
    let FilesystemDetails { name, usage, tiers, .. } = fs;
    let left = usage.capacity_bytes.map(|capacity| (capacity, capacity.saturating_sub(usage.hot_bytes)));
    let (used, hot, cold) = (bytes(usage.used_bytes), bytes(usage.hot_bytes), bytes(usage.cold_bytes));
    let mut lines = vec![
        format!("filesystem   {name} (id {})", fs.id),
        format!("used         {used} in {} files: {hot} hot, {cold} cold", usage.used_files),
        format!("compression  {}, {} saved", fs.compression, bytes(usage.saved_bytes)),
        format!(
            "dedup        {}, {} saved, {} blocks in the index",
            usage.dedup,
            bytes(usage.deduplicated_bytes),
            usage.indexed_blocks
        ),
    ];
    lines.extend(fs.sessions.map(|count| format!("clients      {count} sessions")));
    let Owner { organization, group, encrypted } = &fs.owner;
    lines.extend(organization.iter().filter(|name| *name != ROOT_NAME).map(|name| format!("organization {name}")));
    lines.extend(group.iter().map(|name| format!("group        {name}")));
    lines.extend((*encrypted == Some(true)).then(|| "encrypted    yes".to_owned()));
    lines.extend(left.map(|(capacity, left)| format!("capacity     {}, {} left", bytes(capacity), bytes(left))));
    lines.extend(fs.hot_tier.map(|space| {
        let (free, total) = (bytes(space.free_bytes), bytes(space.total_bytes));
        format!("hot tier     {free} free of {total}, shared by all filesystems")
    }));
    lines.extend(tiers.iter().map(|tier| {
        let state = match (&tier.error, tier.reachable) {
            (Some(error), _) => format!("UNREACHABLE: {error}"),
            (None, Some(_)) => "reachable".into(),
            (None, None) => "not tried".into(),
        };
        printable(&format!("cold tier    {} ({}) {state}", tier.name, tier.url))
    }));
    lines.join("\n")
}
