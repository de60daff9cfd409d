//! Verifies an upload that exists already, and writes its damaged packs again from the snapshot.
//!
//! A pack keeps its name and contents where it can, because other uploads and downloaded filesystems may use it too.
//! That needs all its data to be in this snapshot. Otherwise the caller sends the snapshot's part to new packs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use forebay_net::call_cluster;
use forebay_object::PutMode;
use forebay_tier::upload::{Data, Manifest, Object, PACK_BYTES, hash};
use forebay_types::ByteRange;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::map::HostState;
use forebay_wire::scrub::DamageKind;
use forebay_wire::tier::TierError;

use super::source::Source;
use crate::task::Work;
use crate::uploads::Repository;

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// What the store has of an upload.
pub(super) enum Stored {
    Nothing,
    Whole(Manifest),
    /// `layers` is empty if the records are unreadable. `packs` are the keys of those that must not be used.
    Damaged {
        layers: Vec<Vec<Object>>,
        packs: BTreeSet<String>,
    },
}

/// The ranges of a pack by their offsets: each with its file's id, its offset in that file, and its record.
type Contents = BTreeMap<u64, (u64, u64, Data)>;

/// Reads all of the upload, and repairs the packs that it can.
pub(super) async fn examine(source: Source<'_>, repository: &Repository) -> Result<Stored, TierError> {
    let unreadable = || Ok(Stored::Damaged { layers: Vec::new(), packs: BTreeSet::new() });
    let manifest = match repository.manifest().await {
        Err(TierError::Missing { .. }) => return Ok(Stored::Nothing),
        Err(TierError::Verify { .. }) => return unreadable(),
        manifest => manifest?,
    };
    let (tree, packs) = match repository.tree(&manifest).await {
        Err(TierError::Missing { .. } | TierError::Verify { .. }) => return unreadable(),
        records => records?,
    };
    let mut damaged = BTreeMap::<Object, Contents>::new();
    for pack in packs {
        match source.work.retry(|| repository.verify(&pack, true)).await {
            Err(TierError::Missing { .. } | TierError::Verify { .. }) => drop(damaged.insert(pack, Contents::new())),
            verified => verified?,
        }
    }
    if damaged.is_empty() {
        return Ok(Stored::Whole(manifest));
    }
    let mut inodes = repository.inodes(&manifest.layers);
    while let Some(node) = inodes.next_file(&tree).await? {
        for (at, data) in node.data {
            if let Some(contents) = damaged.get_mut(&data.pack) {
                contents.insert(data.offset, (node.id, at, data));
            }
        }
    }
    let mut packs = BTreeSet::new();
    for (pack, contents) in damaged {
        if !rewrite(source, repository, &pack, contents).await? {
            packs.insert(pack.key);
        }
    }
    Ok(if packs.is_empty() { Stored::Whole(manifest) } else { Stored::Damaged { layers: manifest.layers, packs } })
}

/// While a scrub reports a damaged upload, returns the keys of the damaged packs that a new upload would build on.
pub(super) async fn known_damage(work: &Work, repository: &Repository) -> Result<BTreeSet<String>, TierError> {
    let mut damaged = BTreeSet::new();
    let Some(newest) = repository.complete().await?.pop_last() else { return Ok(damaged) };
    let mut calls = Vec::new();
    for host in work.stores.map().await?.hosts.iter().filter(|host| host.state == HostState::Up) {
        let peer = work.stores.cluster().peer(&host.address);
        calls.push(async move { call_cluster(&peer, &ClusterRequest::HostReport, REPORT_TIMEOUT).await });
    }
    let is_reported = futures::future::join_all(calls).await.iter().any(|reply| match reply {
        Ok(ClusterReply::HostReport(report)) => {
            report.findings.damage.iter().any(|it| it.kind == DamageKind::UploadedFile)
        }
        _ => false,
    });
    if is_reported {
        let base = repository.with_number(newest);
        for pack in base.tree(&base.manifest().await?).await?.1 {
            match work.retry(|| base.verify(&pack, true)).await {
                Err(TierError::Missing { .. } | TierError::Verify { .. }) => drop(damaged.insert(pack.key)),
                Ok(()) | Err(TierError::Archived { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(damaged)
}

/// Writes a pack again. Returns false if the snapshot lacks some of its data.
async fn rewrite(
    source: Source<'_>,
    repository: &Repository,
    pack: &Object,
    contents: Contents,
) -> Result<bool, TierError> {
    if contents.values().map(|(_, _, data)| data.len).sum::<u64>() != pack.bytes {
        return Ok(false);
    }
    let _memory = source.work.stores.up.reserve(2 * PACK_BYTES).await;
    let mut bytes = Vec::new();
    for (offset, (id, at, data)) in contents {
        let read = source.read_range(id, ByteRange::new(at, data.len)).await?;
        if offset != bytes.len() as u64 || hash(&read) != data.hash {
            return Ok(false);
        }
        bytes.extend_from_slice(&read);
    }
    let sent = repository.write(&repository.locator().key(&pack.key), &bytes, PutMode::Overwrite).await?;
    source.work.task.change(|account| account.moved(sent));
    tracing::warn!(upload = %repository.locator(), pack = pack.key, "wrote a damaged pack of an upload again");
    Ok(true)
}
