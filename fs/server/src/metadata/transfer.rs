//! Raft snapshot transfer, for a replica that is too far behind to catch up from the log.
//!
//! The sender reads a point-in-time view of the shard on a dedicated thread, a few pages ahead of the receiver, and
//! drops transfers that are idle. The receiver writes the rows next to its current state ([`RaftSnapshotReceiver`]), and passes the
//! complete snapshot to the driver.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc as sync};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::Cluster;
use forebay_env::Kv;
use forebay_meta::{Export, RaftSnapshotReceiver};
use forebay_net::call_raft;
use forebay_types::ShardId;
use forebay_wire::raft::{RaftReply, RaftRequest};
use tokio::time::Instant;

/// Target size of a page.
const PAGE_BYTES: usize = 512 << 10;
/// Pages read ahead.
const AHEAD: usize = 2;
/// A transfer is dropped after this long without a request.
const IDLE: Duration = Duration::from_secs(30);
/// Maximum number of concurrent transfers. Each pins a snapshot of the store.
const TRANSFERS: usize = 8;
/// How long the sender may take for one page.
const TIMEOUT: Duration = Duration::from_secs(10);

type Row = (Bytes, Bytes);

struct Page {
    rows: Vec<Row>,
    end: bool,
}

struct Transfer {
    shard: ShardId,
    pages: Arc<Mutex<Pages>>,
    asked: Instant,
    /// Whether its last page has been read. It then pins no snapshot, and stays only to repeat that page.
    is_finished: bool,
}

/// The pages of one transfer. The lock is held until a page is complete, so that duplicate requests get the same page.
struct Pages {
    reader: sync::Receiver<Result<Page, String>>,
    /// The page returned last, kept for retries.
    last: Option<(u32, RaftReply)>,
    next: u32,
}

impl Pages {
    fn page(&mut self, page: u32) -> RaftReply {
        let refused = |reason: &str| RaftReply::Refused { reason: reason.into() };
        match &self.last {
            Some((number, reply)) if *number == page => return reply.clone(),
            _ if self.next != page => return refused("that page is gone"),
            _ => {}
        }
        match self.reader.recv_timeout(TIMEOUT) {
            Ok(Ok(Page { rows, end })) => {
                let reply = RaftReply::Rows { rows, end };
                (self.last, self.next) = (Some((page, reply.clone())), page + 1);
                reply
            }
            Ok(Err(reason)) => refused(&reason),
            Err(error) => refused(&error.to_string()),
        }
    }
}

/// The transfers that this host is sending.
#[derive(Default)]
pub(super) struct Transfers {
    table: Mutex<BTreeMap<u64, Transfer>>,
    next: AtomicU64,
}

impl Transfers {
    /// Begins a transfer.
    pub fn open(&self, shard: ShardId, export: Export<Arc<dyn Kv>>) -> RaftReply {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        table.retain(|_, transfer| transfer.asked.elapsed() < IDLE);
        if table.values().filter(|transfer| !transfer.is_finished).count() >= TRANSFERS {
            return RaftReply::Refused { reason: format!("{TRANSFERS} snapshot transfers are already in flight") };
        }
        let (pages, reader) = sync::sync_channel(AHEAD);
        let spawned = std::thread::Builder::new().name("state-export".into()).spawn(move || read(&export, &pages));
        if let Err(error) = spawned {
            return RaftReply::Refused { reason: format!("cannot start a thread: {error}") };
        }
        let transfer = self.next.fetch_add(1, Ordering::Relaxed);
        let pages = Arc::new(Mutex::new(Pages { reader, last: None, next: 0 }));
        table.insert(transfer, Transfer { shard, pages, asked: Instant::now(), is_finished: false });
        RaftReply::State { transfer }
    }

    /// The shard of a transfer.
    pub fn shard(&self, id: u64) -> Option<ShardId> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner).get(&id).map(|transfer| transfer.shard)
    }

    /// Returns the next page of a transfer, or the previous one again.
    pub async fn page(&self, id: u64, page: u32) -> RaftReply {
        let refused = |reason: &str| RaftReply::Refused { reason: reason.into() };
        let pages = {
            let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(transfer) = table.get_mut(&id) else { return refused("the snapshot transfer no longer exists") };
            transfer.asked = Instant::now();
            transfer.pages.clone()
        };
        // This may block on the reader thread. It continues if the request is cancelled, so that no page is lost.
        let read = tokio::task::spawn_blocking(move || pages.lock().unwrap_or_else(PoisonError::into_inner).page(page));
        let reply = read.await.unwrap_or_else(|error| refused(&error.to_string()));
        if let Some(transfer) = self.table.lock().unwrap_or_else(PoisonError::into_inner).get_mut(&id) {
            transfer.is_finished |= matches!(reply, RaftReply::Rows { end: true, .. });
        }
        reply
    }
}

/// Reads the snapshot page by page. Stops early if the transfer is dropped.
fn read(export: &Export<Arc<dyn Kv>>, pages: &sync::SyncSender<Result<Page, String>>) {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    let visited = export.visit(&mut |key, value| {
        bytes += key.len() + value.len() + 16;
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if bytes < PAGE_BYTES {
            return true;
        }
        bytes = 0;
        pages.send(Ok(Page { rows: std::mem::take(&mut rows), end: false })).is_ok()
    });
    // Fails if the transfer has been dropped.
    let _ = pages.send(visited.map(|()| Page { rows, end: true }).map_err(|error| error.to_string()));
}

/// Fetches a snapshot of a shard from the host at `address`.
pub(super) async fn fetch(
    client: &Cluster,
    address: &str,
    shard: ShardId,
    kv: Arc<dyn Kv>,
) -> Result<RaftSnapshotReceiver, String> {
    let peer = client.peer(address);
    let ask = async |request: RaftRequest| match call_raft(&peer, &request, TIMEOUT).await {
        Ok(RaftReply::Refused { reason }) => Err(reason),
        Ok(reply) => Ok(reply),
        Err(error) => Err(error.to_string()),
    };
    let RaftReply::State { transfer } = ask(RaftRequest::OpenState { shard }).await? else {
        return Err("unexpected reply to a snapshot request".into());
    };
    let store = kv.clone();
    let staging = blocking(move || RaftSnapshotReceiver::begin(&store, shard)).await?;
    for page in 0.. {
        let RaftReply::Rows { rows, end } = ask(RaftRequest::NextRows { transfer, page }).await? else {
            return Err("unexpected reply to a snapshot page request".into());
        };
        let store = kv.clone();
        let rows = rows.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec()));
        blocking(move || staging.receive(&store, rows)).await?;
        if end {
            break;
        }
    }
    Ok(staging)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, forebay_meta::ShardError> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}

#[cfg(test)]
#[path = "transfer_tests.rs"]
mod tests;
