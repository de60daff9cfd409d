//! The filesystem calls that measure space and manage dataset directories.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use forebay_client::{ClientError, Filesystem, wall_clock};
use forebay_control::view::{IMPORTS, JOBS, VERSIONS};
use forebay_types::{Errno, InodeId, Owner, TierId, Uuid};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::meta::{QuotaState, XattrWhen};
use forebay_wire::tier::{DONORS_XATTR, Donor};
use forebay_wire::xattr;

use super::calls::{Calls, dataset_path};
use super::{ForebayFs, ROOT};
use crate::core::datasets::Space;
use crate::fs::{DATASETS, DatasetFs, FsError, HOLD_PREFIX, Located};
use crate::inspect::Inspect;

/// Maximum number of the operator's imports that a recall looks into.
const IMPORTS_MAX: usize = 4;
/// How long clients respect the reserved bytes that a stager has published, if none publishes them again.
const RESERVED_FOR: Duration = Duration::from_secs(1800);

impl ForebayFs {
    async fn find_datasets(&self) -> Result<Option<InodeId>, FsError> {
        self.with(DATASETS, async |calls| calls.find_own(DATASETS).await).await
    }
}

async fn warm_space(fs: &Filesystem) -> Result<Space, ClientError> {
    if !fs.cluster().map().await?.has_warm_drives() {
        return Ok(Space::default());
    }
    let ask = async |request| match fs.cluster().ask(&request).await? {
        ClusterReply::Space(space) => {
            Ok(space.map(|it| Space { total_bytes: it.total_bytes, free_bytes: it.free_bytes }))
        }
        _ => Err(ClientError::UnexpectedReply { what: "Space" }),
    };
    let mut warm = ask(ClusterRequest::WarmSpace).await?.unwrap_or_default();
    if let Some(capacity) = fs.quota().capacity().await? {
        let used = fs.quota().usage(&[Owner::FILESYSTEM]).await?.first().map_or(0, |(used, _)| used.bytes);
        if ask(ClusterRequest::Space).await?.is_some_and(|hot| capacity.saturating_sub(used) <= hot.free_bytes) {
            warm.free_bytes = 0;
        }
    }
    Ok(warm)
}

#[async_trait]
impl DatasetFs for ForebayFs {
    async fn space(&self) -> Result<Space, FsError> {
        let found = self.with("/", async |calls| calls.fs.statfs().await).await?;
        Ok(Space { total_bytes: found.total_bytes, free_bytes: found.free_bytes })
    }

    async fn warm_space(&self) -> Result<Space, FsError> {
        self.with("/", async |calls| warm_space(&calls.fs).await).await
    }

    async fn scratch_bytes(&self, scratch: &[(u32, String)]) -> Result<BTreeMap<u32, u64>, FsError> {
        self.with(JOBS, async |calls| scratch_bytes(&calls, scratch).await).await
    }

    async fn dataset_ids(&self) -> Result<Vec<Uuid>, FsError> {
        let Some(dir) = self.find_datasets().await? else { return Ok(Vec::new()) };
        let entries = self.with(DATASETS, async |calls| calls.fs.list(&ROOT, dir).await).await?;
        Ok(entries.iter().filter_map(|entry| std::str::from_utf8(&entry.name).ok()?.parse().ok()).collect())
    }

    async fn find_dataset(&self, dataset: Uuid) -> Result<Option<(InodeId, InodeId, Option<String>)>, FsError> {
        let path = dataset_path(dataset);
        let (Some(parent), Some(dir)) = (self.find_datasets().await?, self.find(&path).await?) else { return Ok(None) };
        let names = self.with(&path, async |calls| calls.fs.listxattr(&ROOT, dir.ino).await).await?;
        let holder = names.iter().find_map(|name| name.strip_prefix(HOLD_PREFIX.as_bytes()));
        Ok(Some((parent, dir.ino, holder.map(|holder| String::from_utf8_lossy(holder).into_owned()))))
    }

    async fn remove_stable_paths(&self, dataset: Uuid) -> Result<(), FsError> {
        let remove = |calls: Calls| async move {
            let Some(versions) = calls.find_own(VERSIONS).await? else { return Ok(()) };
            calls.remove_tree(versions, &dataset.to_string()).await
        };
        self.with(VERSIONS, remove).await
    }

    async fn quota_space(&self, owners: &[Owner]) -> Result<BTreeMap<Owner, Space>, FsError> {
        self.with("/", |calls| async move { quota_space(&calls, owners).await }).await
    }

    async fn publish_reserved(&self, bytes: u64) -> Result<(), FsError> {
        let published = || self.published.lock().unwrap_or_else(PoisonError::into_inner);
        if published().is_some_and(|(old, at)| old == bytes && (bytes == 0 || at.elapsed() < RESERVED_FOR / 4)) {
            return Ok(());
        }
        let publish = |calls: Calls| async move {
            calls.fs.keep_space_for_jobs(bytes);
            let Some(jobs) = calls.find_own(JOBS).await? else { return Ok(()) };
            let value = format!("{bytes} {}", wall_clock().secs.saturating_add_unsigned(RESERVED_FOR.as_secs()));
            calls.fs.setxattr(&ROOT, jobs, xattr::RESERVED_BYTES.as_bytes(), value.as_bytes(), XattrWhen::Always).await
        };
        self.with(JOBS, publish).await?;
        *published() = Some((bytes, Instant::now()));
        Ok(())
    }

    async fn tier_ids(&self) -> Result<Vec<TierId>, FsError> {
        let mut ids: Vec<TierId> = self.tiers().await?.iter().map(|tier| TierId(tier.id)).collect();
        ids.sort();
        Ok(ids)
    }

    async fn set_donors(&self, dir: InodeId, source: &Located, donors: Vec<Donor>) -> Result<(), FsError> {
        self.with(DATASETS, async |calls| set_donors(&calls, dir, source, donors).await).await
    }
}

async fn scratch_bytes(calls: &Calls, scratch: &[(u32, String)]) -> Result<BTreeMap<u32, u64>, ClientError> {
    let (mut jobs, mut owners) = (Vec::new(), Vec::new());
    for (job, name) in scratch {
        if let Some(dir) = calls.find(&format!("{JOBS}/{job}/{name}")).await? {
            jobs.push(*job);
            owners.push(Owner::Directory(dir.ino));
        }
    }
    let mut sums = BTreeMap::new();
    for (job, (used, _)) in jobs.into_iter().zip(calls.fs.quota().usage(&owners).await?) {
        *sums.entry(job).or_default() += used.bytes;
    }
    Ok(sums)
}

async fn quota_space(calls: &Calls, owners: &[Owner]) -> Result<BTreeMap<Owner, Space>, ClientError> {
    let usage = owners.iter().zip(calls.fs.quota().usage(owners).await?);
    let used: BTreeMap<Owner, u64> =
        usage.filter(|(_, (_, limited))| *limited).map(|(it, (used, _))| (*it, used.bytes)).collect();
    let states = if used.is_empty() { Vec::new() } else { calls.fs.quota().list().await? };
    let space = |state: &QuotaState| {
        let quota = state.quota?;
        let total_bytes = quota.soft.bytes.or(quota.hard.bytes)?;
        Some((state.owner, Space { total_bytes, free_bytes: total_bytes.saturating_sub(*used.get(&state.owner)?) }))
    };
    Ok(states.iter().filter_map(space).collect())
}

async fn set_donors(calls: &Calls, dir: InodeId, source: &Located, mut donors: Vec<Donor>) -> Result<(), ClientError> {
    donors.extend(imports(calls, source).await?.into_iter().take(IMPORTS_MAX));
    let value = serde_json::to_vec(&donors).unwrap_or_default();
    match calls.fs.setxattr(&ROOT, dir, DONORS_XATTR.as_bytes(), &value, XattrWhen::Always).await {
        // The jobs' holds have used up the space for attributes. The recall then fetches everything.
        Err(ClientError::Posix(Errno::NoSpace | Errno::Range)) => Ok(()),
        set => set,
    }
}

/// Returns the operator's imports that overlap a source, and forgets those whose directory is gone.
async fn imports(calls: &Calls, source: &Located) -> Result<Vec<Donor>, ClientError> {
    let Some(dir) = calls.find_own(IMPORTS).await? else { return Ok(Vec::new()) };
    let mut donors = Vec::new();
    for entry in calls.fs.list(&ROOT, dir).await? {
        let Ok(root) = String::from_utf8_lossy(&entry.name).parse().map(InodeId) else { continue };
        let text = calls.fs.readlink(&ROOT, entry.ino).await?;
        let text = String::from_utf8_lossy(&text);
        let Some(prefix) = text.strip_prefix(&format!("{}:", source.tier.0)) else { continue };
        if !prefix.starts_with(&source.prefix) && !source.prefix.starts_with(prefix.trim_end_matches('/')) {
            continue;
        }
        match calls.fs.getattr(root).await {
            Ok(_) => donors.push(Donor { root, prefix: prefix.into() }),
            Err(ClientError::Posix(Errno::NoEntry | Errno::Stale)) => calls.fs.unlink(&ROOT, dir, &entry.name).await?,
            Err(error) => return Err(error),
        }
    }
    Ok(donors)
}
