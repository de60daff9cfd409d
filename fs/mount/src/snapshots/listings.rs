//! Lists `.snapshots` and the directories of a snapshot.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_client::ClientError;
use forebay_fuse::abi::{self, Entry, Handle, Listing, NodeId, Reply};
use forebay_types::{Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::DirEntry;

use crate::fuse::convert;
use crate::listing_order::ListingOrder;
use crate::restart::state::SavedListings;
use crate::snapshots::catalog::CATALOG_TTL;
use crate::snapshots::nodes::{DIRECTORY_NODE, shown_number};
use crate::snapshots::tree::{Node, Tree};
use crate::takeover::{Note, notes};

/// Entries per RPC.
const BATCH: u32 = 1024;
/// The cookies of `.` and `..`.
const DOT_COOKIE: u64 = 1;
const DOT_DOT_COOKIE: u64 = 2;

/// The entries that follow a cookie. A shard returns more at once than the kernel takes.
struct Page {
    after: u64,
    entries: Vec<DirEntry>,
    is_last: bool,
}

impl Page {
    fn continues(&self, after: u64) -> bool {
        after >= self.after && (self.is_last || self.entries.last().is_some_and(|last| after < last.cookie))
    }
}

#[derive(Clone)]
struct OpenDirectory {
    /// The opener's credentials. Reads are checked against them, whichever process has the descriptor now.
    cred: Cred,
    page: Option<Arc<Page>>,
    _note: Option<Arc<forebay_direct::Record>>,
}

/// The open directories.
#[derive(Default)]
pub(super) struct Listings {
    open: Mutex<HashMap<Handle, OpenDirectory>>,
}

impl Listings {
    fn lock(&self) -> MutexGuard<'_, HashMap<Handle, OpenDirectory>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn open(&self, handle: Handle, cred: Cred) -> Handle {
        let note = notes::keep(|| Note::Listing { is_snapshot: true, handle: handle.0, cred: cred.clone() });
        self.lock().insert(handle, OpenDirectory { cred, page: None, _note: note.map(Arc::new) });
        handle
    }

    pub fn save(&self) -> SavedListings {
        self.lock().iter().map(|(handle, dir)| (handle.0, dir.cred.clone())).collect()
    }

    pub fn restore(&self, saved: SavedListings) {
        for (handle, cred) in saved {
            self.open(Handle(handle), cred);
        }
    }

    pub fn close(&self, handle: Handle) {
        self.lock().remove(&handle);
    }

    async fn page(&self, handle: Handle, dir: &Node, after: u64) -> Result<Arc<Page>, ClientError> {
        let OpenDirectory { cred, page, .. } = self.lock().get(&handle).cloned().ok_or(Errno::BadHandle)?;
        if let Some(page) = page.filter(|page| page.continues(after)) {
            return Ok(page);
        }
        let (entries, is_last) = dir.reader.readdir(&cred, dir.ino, after, BATCH, true).await?;
        let page = Arc::new(Page { after, entries, is_last });
        if let Some(open) = self.lock().get_mut(&handle) {
            open.page = Some(page.clone());
        }
        Ok(page)
    }
}

/// A reply to READDIR, or with `plus` to READDIRPLUS.
pub(super) struct Output {
    pub listing: Listing,
    pub plus: bool,
}

impl Output {
    /// Adds an entry without attributes. Returns false if it does not fit.
    fn add_name(&mut self, ino: u64, cookie: u64, kind: FileKind, name: &[u8]) -> bool {
        let mode = convert::kind(kind);
        if !self.plus {
            return self.listing.add(ino, cookie, mode, name);
        }
        let attr = abi::Attr { ino, mode, ..abi::Attr::default() };
        self.listing.add_plus(&Entry { attr, ..Entry::missing(Duration::ZERO) }, cookie, name)
    }
}

impl Tree {
    /// Lists the entries after a cookie, as many as fit.
    pub async fn list(&self, node: NodeId, handle: Handle, after: u64, mut out: Output) -> Result<Reply, ClientError> {
        if node == DIRECTORY_NODE {
            return self.list_snapshots(after, out).await;
        }
        let dir = self.node(node)?;
        let mut order = ListingOrder::at(after, self.is_exported);
        loop {
            let after = order.after();
            let page = self.listings.page(handle, &dir, after).await?;
            for entry in page.entries.iter().filter(|entry| entry.cookie > after) {
                if order.offset_of(entry).is_some_and(|offset| !self.add_entry(&dir, entry, offset, &mut out)) {
                    break;
                }
            }
            if !order.needs_more() {
                return Ok(out.listing.done());
            }
        }
    }

    fn add_entry(&self, dir: &Node, entry: &DirEntry, offset: u64, out: &mut Output) -> bool {
        // The kernel counts no lookup for `.` and `..`.
        if let Some(attr) = entry.attr.as_ref().filter(|_| out.plus && entry.name != "." && entry.name != "..") {
            let found = self.entry(&dir.reader, attr);
            let fits = out.listing.add_plus(&found, offset, &entry.name);
            if !fits {
                self.drop_lookups(found.node, 1);
            }
            return fits;
        }
        let is_above_root = dir.ino == InodeId::ROOT && entry.name == "..";
        let ino = if is_above_root { DIRECTORY_NODE.0 } else { shown_number(dir.reader.id(), entry.ino) };
        out.add_name(ino, offset, entry.kind, &entry.name)
    }

    async fn list_snapshots(&self, after: u64, mut out: Output) -> Result<Reply, ClientError> {
        let ready = self.snapshots(if after == 0 { Duration::ZERO } else { CATALOG_TTL }).await?;
        let mut entries = vec![(DOT_COOKIE, DIRECTORY_NODE.0, "."), (DOT_DOT_COOKIE, NodeId::ROOT.0, "..")];
        for snapshot in ready.iter() {
            let cookie = DOT_DOT_COOKIE + u64::from(snapshot.id.snapshot_number());
            entries.push((cookie, shown_number(snapshot.id, InodeId::ROOT), snapshot.name.as_str()));
        }
        for (cookie, ino, name) in entries {
            if cookie > after && !out.add_name(ino, cookie, FileKind::Directory, name.as_bytes()) {
                break;
            }
        }
        Ok(out.listing.done())
    }
}
