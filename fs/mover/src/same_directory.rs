//! Checks that this host sees the same directory tier as the others, and not a copy of it, which has the same identity.
//!
//! The host writes a marker with a random name, and asks other hosts for it. No NFS client has cached that such a name is
//! missing. The result holds while the identity is the same file on the same device.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_client::Cluster;
use forebay_net::call_tier;
use forebay_object::{Modes, PutMode, Tier};
use forebay_tier::evict::key;
use forebay_types::{TaskId, TierId};
use forebay_wire::map::HostState;
use forebay_wire::tier::{TierError, TierReply, TierRequest};
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, StreamExt};

use super::stores::Stores;
use super::{error, lock};

/// The start of a marker's name.
pub(crate) const MARKER_PREFIX: &str = "marker-";
/// The number of other hosts that are asked.
const WITNESSES: usize = 4;
const WITNESS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a check holds that no other host could confirm or deny.
const UNCONFIRMED_FOR: Duration = Duration::from_secs(10);

/// A check that has passed.
#[derive(Clone, Copy)]
struct Passed {
    /// The device and inode number of the identity.
    file: (u64, u64),
    /// When to repeat it, if it was not confirmed.
    until: Option<Instant>,
}

/// The last check of each tier. Its lock is held during a check, so that concurrent callers share it.
#[derive(Default)]
pub(crate) struct Checks(Mutex<HashMap<TierId, Arc<tokio::sync::Mutex<Option<Passed>>>>>);

fn marker_key(directory: &str, marker: TaskId) -> String {
    format!("{directory}/{MARKER_PREFIX}{marker}.id")
}

/// Answers another host. Without the identity this host cannot tell.
pub(crate) async fn find_marker(stores: &Stores, id: TierId, marker: TaskId) -> Result<(), TierError> {
    let ((tier, directory), store) = (stores.place_of(id).await?, stores.tier(id).await?);
    if let Err(error) = store.head(&key::identity(&directory, id)).await {
        return Err(TierError::Unavailable { url: tier.url, reason: error.to_string() });
    }
    store.head(&marker_key(&directory, marker)).await.map(drop)
}

/// Whether most of the hosts that can tell see this host's directory. Call it for a store that has the identity.
pub(crate) async fn is_shared(stores: &Stores, id: TierId, store: &Tier) -> Result<bool, TierError> {
    let (tier, directory) = stores.place_of(id).await?;
    let Some((root, me)) = tier.url.strip_prefix("file://").zip(stores.host_name.as_deref()) else { return Ok(true) };
    let identity = tokio::fs::metadata(format!("{root}/{}", key::identity(&directory, id))).await;
    let file = identity.map_or((0, 0), |found| (found.dev(), found.ino()));
    let last = lock(&stores.directory_checks.0).entry(id).or_default().clone();
    let mut last = last.lock().await;
    if last.is_some_and(|it| it.file == file && it.until.is_none_or(|until| Instant::now() < until)) {
        return Ok(true);
    }
    let (confirmed, denied) = ask_witnesses(stores, me, (id, &directory), store).boxed().await?;
    let until = (confirmed == 0).then(|| Instant::now() + UNCONFIRMED_FOR);
    *last = (confirmed >= denied).then_some(Passed { file, until });
    Ok(last.is_some())
}

/// Returns how many other hosts have found a new marker, and how many have not.
async fn ask_witnesses(
    stores: &Stores,
    me: &str,
    (tier, directory): (TierId, &str),
    store: &Tier,
) -> Result<(usize, usize), TierError> {
    let map = stores.map().await?;
    let others = map.hosts.iter().filter(|host| host.name != me && host.state == HostState::Up);
    let peers: Vec<_> = others.take(WITNESSES).map(|host| stores.cluster().peer(&host.address)).collect();
    let marker = Cluster::new_task_id().map_err(|error| error::filesystem("", error))?;
    let (key, private) = (marker_key(directory, marker), Modes { file: 0o600, ..Modes::default() });
    let empty = stream::iter([Ok(Bytes::new())]);
    // A directory that takes no marker takes no data either.
    if peers.is_empty() || store.put_with_modes(&key, empty, Some(0), PutMode::Overwrite, None, private).await.is_err()
    {
        return Ok((0, 0));
    }
    let (request, mut replies) = (TierRequest::FindMarker { tier, marker }, FuturesUnordered::new());
    for peer in &peers {
        replies.push(call_tier(peer, &request, WITNESS_TIMEOUT));
    }
    let (mut confirmed, mut denied) = (0, 0);
    while 2 * confirmed < peers.len()
        && let Some(reply) = replies.next().await
    {
        confirmed += usize::from(matches!(reply, Ok(TierReply::Tried(_))));
        denied += usize::from(matches!(reply, Ok(TierReply::Error(TierError::Missing { .. }))));
    }
    // A detach removes any that is left.
    let _ = store.delete(vec![key]).await;
    Ok((confirmed, denied))
}
