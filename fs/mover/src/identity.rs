//! A tier's identity: a small object that shows a host that it has reached the real tier, and not a bare mount point
//! or another store with the same bucket name.
//!
//! An attribute of the filesystem's root records that the object was written. A tier without it is read-only, or was
//! attached by an earlier release, and gets its identity before the first eviction.

use std::sync::Arc;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_object::{Modes, PutMode, Tier};
use forebay_tier::evict::key;
use forebay_tier::upload::Locator;
use forebay_types::{Cred, Errno, FsId, InodeId, TierId};
use forebay_wire::map::TierEntry;
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::{IdentityStep, TierError};
use forebay_wire::xattr;
use futures::{FutureExt, stream};

use super::evict::OwnSession;
use super::stores::Stores;
use super::task::{Task, Work};
use super::uploads::Repository;
use super::{download, error, same_directory};

/// On a root directory, followed by the id of a tier: `1` if the hosts could list it with its present settings.
pub const LISTABLE_PREFIX: &str = "trusted.forebay.listable.";
/// The objects that are looked for before a tier with data gets an identity.
const SAMPLES: usize = 16;

fn attribute(tier: TierId) -> String {
    format!("{}tier.{}", xattr::PREFIX, tier.0)
}

fn work_on(stores: &Arc<Stores>, tier: &TierEntry) -> Work {
    Work::new(Arc::new(Task::new(0)), stores.clone(), tier.fs)
}

/// Whether the store has the object. One that may not be read counts as missing.
async fn has(store: &Tier, key: &str) -> Result<bool, TierError> {
    match store.head(key).await {
        Err(error) if error.is_transient() => Err(error),
        found => Ok(found.is_ok()),
    }
}

async fn is_recorded(fs: Filesystem, tier: TierId) -> Result<bool, ClientError> {
    match fs.getxattr(&Cred::ROOT, InodeId::ROOT, attribute(tier).as_bytes()).await {
        // A filesystem that is being deleted loses its root first.
        Err(ClientError::Posix(Errno::NoData | Errno::NoEntry)) => Ok(false),
        found => found.map(|_| true),
    }
}

async fn refusal(stores: &Stores, tier: &TierEntry, cause: &str, flags: &str) -> Result<TierError, TierError> {
    let map = stores.map().await?;
    let fs = map.filesystems.iter().find(|fs| fs.id == tier.fs).map_or("FS", |fs| fs.given_name());
    let usual = if tier.url.starts_with("file:") { "mount its filesystem" } else { "check its endpoint" };
    let reason = format!(
        "{cause}: {usual} on every storage host, or if this is the right place, run 'forebay fs tier adopt {fs} {}{flags}'",
        tier.name
    );
    Ok(TierError::Rejected { url: tier.url.clone(), reason })
}

/// Returns whether `store` has the tier's identity. Fails if it should have it and does not, or is a copy of the tier.
pub async fn check(stores: &Arc<Stores>, id: TierId, store: &Tier) -> Result<bool, TierError> {
    let (tier, directory) = stores.place_of(id).await?;
    let key = key::identity(&directory, id);
    if !has(store, &key).await? {
        if !work_on(stores, &tier).on_fs("", |fs| is_recorded(fs, id)).await? {
            return Ok(false);
        }
        // Another host may have written both since the first look.
        if !has(store, &key).await? {
            return Err(refusal(stores, &tier, &format!("the tier's identity, {key}, is missing"), "").await?);
        }
    }
    if same_directory::is_shared(stores, id, store).boxed().await? {
        return Ok(true);
    }
    let host = stores.host_name.as_deref().unwrap_or_default();
    let reason = format!(
        "host {host} sees another copy of it than other hosts do: mount the same filesystem on every storage host"
    );
    Err(TierError::Rejected { url: tier.url, reason })
}

fn text(tier: &TierEntry) -> Bytes {
    format!("Forebay writes to tier '{}' only while this object exists.\n", tier.name).into()
}

/// [`check`] that also fails if the tier refuses writes now. Only a tier that was writable has an identity.
pub(crate) async fn need_writable(stores: &Arc<Stores>, id: TierId, store: &Tier) -> Result<(), TierError> {
    let (tier, directory) = stores.place_of(id).await?;
    if !check(stores, id, store).await? {
        return need_source(stores, &tier, store).await;
    }
    store.need_writable(&key::identity(&directory, id), text(&tier)).await
}

/// Fails if the tier lacks the upload that its filesystem was downloaded from and still needs.
async fn need_source(stores: &Arc<Stores>, tier: &TierEntry, store: &Tier) -> Result<(), TierError> {
    if tier.name != forebay_cluster::DOWNLOAD_TIER {
        return Ok(());
    }
    let work = work_on(stores, tier);
    let Some((upload, true)) = download::source_of(&work.filesystem().await?, store).await? else { return Ok(()) };
    if has(store, &upload.locator().manifest_key()).await? {
        return Ok(());
    }
    let is_needed = |fs: Filesystem| async move {
        let mut found = false;
        fs.checker().cold_files(|file| found |= file.tier == tier.id).await.map(|()| found)
    };
    if !work.on_fs("", is_needed).await? {
        return Ok(());
    }
    Err(TierError::Missing { url: upload.locator().to_string() })
}

/// Whether the hosts could list the tier when it got its settings. Other tiers are meant to grant only some prefixes.
pub(crate) async fn was_listable(stores: &Arc<Stores>, id: TierId) -> Result<bool, TierError> {
    let read = |fs: Filesystem| async move {
        match fs.getxattr(&Cred::ROOT, InodeId::ROOT, format!("{LISTABLE_PREFIX}{}", id.0).as_bytes()).await {
            Err(ClientError::Posix(Errno::NoData | Errno::NoEntry)) => Ok(false),
            found => found.map(|value| value == "1"),
        }
    };
    work_on(stores, &stores.place_of(id).await?.0).on_fs("", read).await
}

/// Fails unless the tier is the real one, before it gets the only copy of some data.
pub(crate) async fn ensure(stores: &Arc<Stores>, id: TierId) -> Result<(), TierError> {
    if check(stores, id, &stores.tier(id).await?).await? {
        Ok(())
    } else {
        write(stores, id, IdentityStep::Write).await
    }
}

/// Fails with a transient error while a directory tier is not mounted, so that the work waits for it.
pub(crate) async fn need_mounted(stores: &Arc<Stores>, id: TierId) -> Result<(), TierError> {
    let store = stores.tier(id).await?;
    if store.is_object_store() {
        return Ok(());
    }
    match check(stores, id, &store).await {
        Err(TierError::Rejected { url, reason }) => Err(TierError::Unavailable { url, reason }),
        checked => checked.map(drop),
    }
}

/// Whether files have evicted data in the tier, and the store has none of a sample of it.
async fn lacks_its_data(work: &Work, id: TierId, store: &Tier) -> Result<bool, TierError> {
    let sample = |fs: Filesystem| async move {
        let mut keys = Vec::new();
        let note = |file: forebay_wire::tier::ColdFile| {
            if file.tier == id && keys.len() < SAMPLES && key::is_evicted(&file.key) {
                keys.push(file.key);
            }
        };
        fs.checker().cold_files(note).await?;
        Ok(keys)
    };
    let keys = work.on_fs("", sample).await?;
    for key in &keys {
        if has(store, key).await? {
            return Ok(false);
        }
    }
    Ok(!keys.is_empty())
}

/// Gives the tier its identity.
pub(crate) async fn write(stores: &Arc<Stores>, id: TierId, step: IdentityStep) -> Result<(), TierError> {
    let ((tier, directory), store) = (stores.place_of(id).await?, stores.tier(id).await?);
    let (work, key) = (work_on(stores, &tier), key::identity(&directory, id));
    if !has(&store, &key).await? {
        if step == IdentityStep::Write && lacks_its_data(&work, id, &store).await? {
            return Err(refusal(stores, &tier, "the tier's evicted data is not there", " --force").await?);
        }
        let text = text(&tier);
        let private = Modes { file: 0o600, directories: vec![0o700; key.matches('/').count()], ..Modes::default() };
        let size = Some(text.len() as u64);
        store.put_with_modes(&key, stream::iter([Ok(text)]), size, PutMode::Overwrite, None, private).await?;
    }
    let record = |fs: Filesystem| async move {
        fs.setxattr(&Cred::ROOT, InodeId::ROOT, attribute(id).as_bytes(), b"1", XattrWhen::Always).await
    };
    work.on_fs("", record).await
}

/// Removes the filesystem's identity, receipts, claim and empty directories from a tier that is about to be detached.
pub(crate) async fn release(work: &Work, id: TierId) -> Result<(), TierError> {
    let ((tier, directory), store) = (work.stores.place_of(id).await?, work.tier(id).await?);
    if tier.fs != work.fs {
        return Err(TierError::NoTier { tier: id });
    }
    // A filesystem that is being deleted admits no other session.
    let (session, key) = (OwnSession::default(), key::identity(&directory, id));
    let (fs, explain) = (session.get(work).await?, |failure| error::filesystem("", failure));
    let is_there = has(&store, &key).await?;
    if is_recorded(fs.clone(), id).await.map_err(explain)? {
        if !is_there {
            return Err(refusal(&work.stores, &tier, "the tier's identity is missing", "").await?);
        }
        fs.removexattr(&Cred::ROOT, InodeId::ROOT, attribute(id).as_bytes()).await.map_err(explain)?;
    }
    if let Some((repository, _)) = download::source_of(&fs, &store).await? {
        repository.remove_every_claim(work.stores.map().await?.cluster, work.fs).await?;
    }
    if is_there {
        let locator = Locator::new(&store.url(""), work.stores.map().await?.cluster, work.fs, FsId(0));
        Repository::new(store.clone(), locator).remove_receipts().await?;
        store.delete(vec![key]).await?;
    }
    if let Some(files) = store.directory() {
        remove_partial_files(&tier.url, &directory).await;
        files.remove_empty_directories(key::directories(&directory)).await?;
    }
    session.close().await;
    Ok(())
}

/// Removes the temporary files that killed hosts have left among a filesystem's evicted objects. No listing shows them.
/// No eviction may be running.
async fn remove_partial_files(url: &str, directory: &str) {
    let Some(root) = url.strip_prefix("file://") else { return };
    let directory = std::path::PathBuf::from(format!("{root}/{directory}"));
    let remove = move || {
        let entries = |dir: &std::path::Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in entries(&directory).flat_map(|inner| entries(&inner.path())).chain(entries(&directory)) {
            let name = entry.file_name();
            if [".forebay-part.", same_directory::MARKER_PREFIX]
                .iter()
                .any(|it| name.as_encoded_bytes().starts_with(it.as_bytes()))
                && let Err(error) = std::fs::remove_file(entry.path())
            {
                tracing::info!(path = %entry.path().display(), %error, "cannot remove a temporary file");
            }
        }
    };
    // Fails only during shutdown.
    let _ = tokio::task::spawn_blocking(remove).await;
}
