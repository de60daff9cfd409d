//! Lists the names that are not UTF-8 after all others, on a mount that is served over SMB.
//!
//! Samba cannot send such a name. With the module `catia`, which names with a colon need, it also ends the listing there
//! without an error, so a client would miss the names that follow.
//!
//! A directory that has such names is therefore read twice. The whole state is in the offsets that the kernel gets,
//! because nfsd opens the directory again for each part of a listing.

use forebay_wire::meta::DirEntry;

/// In an offset: the listing has left a name for its second pass. Cookies take at most 58 bits.
const HAS_DEFERRED: u64 = 1 << 61;
/// In an offset: it is in its second pass.
const SECOND_PASS: u64 = 1 << 62;

/// The position of a listing while one reply is filled.
pub(crate) struct ListingOrder {
    defers: bool,
    marks: u64,
    after: u64,
    has_skipped: bool,
    has_listed: bool,
}

impl ListingOrder {
    /// Continues at the kernel's offset. Unless it `defers` names, that is a cookie.
    pub fn at(offset: u64, defers: bool) -> Self {
        let marks = if defers { offset & (HAS_DEFERRED | SECOND_PASS) } else { 0 };
        Self { defers, marks, after: offset & !marks, has_skipped: false, has_listed: false }
    }

    /// The cookie after which to read entries.
    pub fn after(&self) -> u64 {
        self.after
    }

    /// Takes the next entry, and returns its offset if the reply is to have it.
    pub fn offset_of(&mut self, entry: &DirEntry) -> Option<u64> {
        let is_deferred = self.defers && std::str::from_utf8(&entry.name).is_err();
        if is_deferred == (self.marks & SECOND_PASS != 0) {
            self.has_listed = true;
            return Some(self.marks | entry.cookie);
        }
        (self.marks, self.after, self.has_skipped) = (self.marks | HAS_DEFERRED, entry.cookie, true);
        None
    }

    /// Call it after the entries that were read. Returns whether to read more, because an empty reply ends a listing.
    pub fn needs_more(&mut self) -> bool {
        if self.has_listed || std::mem::take(&mut self.has_skipped) {
            return !self.has_listed;
        }
        let begins_second_pass = self.marks == HAS_DEFERRED;
        if begins_second_pass {
            (self.marks, self.after) = (HAS_DEFERRED | SECOND_PASS, 0);
        }
        begins_second_pass
    }
}

#[cfg(test)]
#[path = "listing_order_tests.rs"]
mod tests;
