//! The text of `forebay fs create`, `update` and `rewrap`.

use forebay_admin::replies::access::Rewrapped;
use forebay_admin::replies::filesystems::{CreatedFilesystem, UpdatedFilesystem};
use forebay_wire::meta::dedup::DedupMode;

use crate::output::bytes;

pub fn created(fs: &CreatedFilesystem) -> String {
    let kind = if fs.owner.encrypted == Some(true) { "encrypted filesystem" } else { "filesystem" };
    let limit = fs.capacity_bytes.map(|capacity| format!(" with a capacity of {}", bytes(capacity)));
    format!("created {kind} '{}'{}", fs.name, limit.unwrap_or_default())
}

pub fn updated(UpdatedFilesystem { name, compression, capacity_bytes, dedup }: &UpdatedFilesystem) -> String {
    let capacity = capacity_bytes.map(|capacity| match capacity {
        Some(capacity) => format!("the capacity of '{name}' is {}", bytes(capacity)),
        None => format!("'{name}' is limited only by the drives"),
    });
    let compression = compression.as_deref().map(|compression| match compression {
        "none" => format!("new data in '{name}' is not compressed"),
        _ => format!("new data in '{name}' is compressed with {compression}"),
    });
    let dedup = dedup.map(|mode| {
        let what = match mode {
            DedupMode::Off => "is not deduplicated",
            DedupMode::User => "is deduplicated for each user",
            DedupMode::Filesystem => "is deduplicated across all users, who can confirm guesses at each other's data",
        };
        format!("new data in '{name}' {what}; mounted nodes follow within 10 s")
    });
    [capacity, compression, dedup].into_iter().flatten().collect::<Vec<_>>().join("\n")
}

pub fn rewrapped(Rewrapped { filesystems, missed_by }: &Rewrapped) -> String {
    if filesystems.is_empty() {
        return "no filesystem is encrypted".to_owned();
    }
    let done = format!("wrapped the keys of {}; earlier uploads still need the old master key", filesystems.join(", "));
    if missed_by.is_empty() {
        return done;
    }
    format!("{done}\nso do these hosts, which have missed it, until they work again: {}", missed_by.join(", "))
}
