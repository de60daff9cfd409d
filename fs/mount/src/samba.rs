//! Leaves the names that are not UTF-8 out of Samba's listings.
//!
//! Samba cannot send such a name. With the module `catia`, which names with a colon need, it also ends the listing there
//! without an error, so a client would copy only part of a directory.

use forebay_wire::meta::DirEntry;

/// Removes the entries that the process `pid` must not get.
pub(crate) fn hide_names(pid: u32, entries: &mut Vec<DirEntry>) {
    let is_utf8 = |entry: &DirEntry| std::str::from_utf8(&entry.name).is_ok();
    // Its processes may be named as in `smbd[10.0.0.7]`.
    let is_samba = || std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with(b"smbd"));
    if !entries.iter().all(is_utf8) && is_samba() {
        entries.retain(is_utf8);
    }
}
