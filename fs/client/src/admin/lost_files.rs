//! Finds the files with a stripe of which too few chunks are left.

use std::collections::BTreeSet;

use forebay_types::{Attr, ByteRange, FileKind, InodeId, StripeId};
use forebay_wire::meta::{MetaCall, MetaReply, StripeCall};
use forebay_wire::snapshot::{DIRECTORY, SnapshotState};

use super::fsck::Checker;
use crate::{ClientError, SnapshotReader, WalkPage, unless_gone};

/// A file that cannot be read completely.
#[derive(Clone, Debug)]
pub struct LostFile {
    /// Its path, which for a snapshot's file is below `/.snapshots`.
    pub path: String,
    /// Its attributes.
    pub attr: Attr,
    /// The bytes in such stripes.
    pub bytes: u64,
}

impl Checker<'_> {
    /// Lists the files, also in snapshots, whose chunks are known to be damaged, missing or on drives that are down,
    /// beyond their parity. It walks the tree only if the cluster has such stripes.
    pub async fn lost_files(self) -> Result<Vec<LostFile>, ClientError> {
        let (stripes, mut found) = (self.lost_stripes().await?, Vec::new());
        if stripes.is_empty() {
            return Ok(found);
        }
        self.search(None, String::new(), &stripes, &mut found).await?;
        for entry in self.fs.cluster().snapshots(self.fs.id()).await?.snapshots {
            if entry.state == SnapshotState::Ready {
                let path = format!("/{DIRECTORY}/{}", entry.name);
                self.search(Some(self.fs.snapshot(entry.id)), path, &stripes, &mut found).await?;
            }
        }
        Ok(found)
    }

    async fn lost_stripes(self) -> Result<BTreeSet<StripeId>, ClientError> {
        let (status, mut lost) = (self.fs.status().await?, BTreeSet::new());
        let is_whole = |shard| {
            !status.rebuild.unheard.contains(&shard)
                && status.rebuild.lacking.iter().all(|it| it.0 != shard || it.1 == 0)
        };
        for group in &status.map.groups {
            let is_down = |index: &u8| !group.holders(*index).all(|drive| status.map.drive_is_up(drive));
            let down = (0..group.drives.len() as u8).filter(is_down).fold(0_u64, |mask, index| mask | 1 << index);
            let is_lost = |missing: u64| (missing | down).count_ones() > group.geometry.parity.into();
            for shard in status.map.shards.iter().filter(|shard| is_lost(0) || !is_whole(shard.id)) {
                let mut position = Some(None);
                while let Some(after) = position {
                    let call = MetaCall::Stripes(StripeCall::Live { pg: group.id, after });
                    let MetaReply::Live { stripes, next } =
                        self.fs.cluster().call_without_session(shard.id, call).await?
                    else {
                        return Err(ClientError::UnexpectedReply { what: "live stripes" });
                    };
                    lost.extend(stripes.iter().filter(|it| is_lost(it.missing)).map(|it| it.stripe));
                    position = next.map(Some);
                }
            }
        }
        Ok(lost)
    }

    async fn search(
        self,
        snapshot: Option<SnapshotReader>,
        root: String,
        stripes: &BTreeSet<StripeId>,
        found: &mut Vec<LostFile>,
    ) -> Result<(), ClientError> {
        let mut walk = snapshot.as_ref().map_or(self.fs.tree(), SnapshotReader::tree).walk(InodeId::ROOT, root);
        while let Some(WalkPage { context: above, entries, .. }) = walk.next().await {
            for entry in unless_gone(entries)?.unwrap_or_default() {
                let path = format!("{above}/{}", String::from_utf8_lossy(&entry.name));
                match entry.kind {
                    FileKind::Directory => walk.enter(entry.ino, path),
                    FileKind::Regular => {
                        let lost = unless_gone(self.lost_bytes(snapshot.as_ref(), entry.ino, stripes).await)?;
                        found.extend(lost.filter(|(_, bytes)| *bytes > 0).map(|(attr, bytes)| LostFile {
                            path,
                            attr,
                            bytes,
                        }));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    async fn lost_bytes(
        self,
        snapshot: Option<&SnapshotReader>,
        ino: InodeId,
        stripes: &BTreeSet<StripeId>,
    ) -> Result<(Attr, u64), ClientError> {
        let all = ByteRange::new(0, i64::MAX as u64);
        let (attr, extents) = match snapshot {
            Some(snapshot) => (snapshot.getattr(ino).await?, snapshot.extents(ino, all).await?),
            None => self.fs.mover().extents_of(ino, all).await?,
        };
        let lost =
            extents.iter().filter(|extent| extent.location.stripe().is_some_and(|at| stripes.contains(&at.stripe)));
        Ok((attr, lost.map(|extent| extent.range.len).sum()))
    }
}
