//! Finds the downloaded filesystems that still need an upload.
//!
//! They leave claims in the store. The cluster that this machine belongs to is also asked, if it has one: its claim may
//! be outdated, and it has none if its store is read-only or its release is older.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_mover::uploads::Repository;
use forebay_program::console::printable;
use forebay_site_config::SiteConfig;
use forebay_tier::evict::key;
use forebay_wire::tier::TierError;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use forebay_admin::operations::Connection;
use forebay_admin::operations::UsageError;

/// How long to wait for a connection to the cluster, which may no longer exist.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(8);

/// What a cluster's extents say about an upload.
struct Local {
    cluster: String,
    /// Whether they reference any of its objects.
    is_used: bool,
    /// If they reference objects that no other upload has: the filesystems that have the store attached.
    users: Option<Vec<String>>,
}

async fn needed_objects(upload: &Repository) -> Result<BTreeSet<String>, TierError> {
    match upload.needed_objects().await {
        Err(TierError::Missing { .. } | TierError::Verify { .. }) => Ok(BTreeSet::new()),
        needed => needed,
    }
}

/// Whether a host accepts a connection, as one does even while it is paused or lacks a quorum.
async fn is_any_listening(hosts: &[String]) -> bool {
    let mut attempts: JoinSet<_> = hosts
        .iter()
        .flat_map(|host| forebay_net::rails(host))
        .map(|rail| TcpStream::connect(rail.to_owned()))
        .collect();
    let any = async {
        while let Some(attempt) = attempts.join_next().await {
            if matches!(attempt, Ok(Ok(_))) {
                return true;
            }
        }
        false
    };
    tokio::time::timeout(CLUSTER_TIMEOUT, any).await.unwrap_or(false)
}

/// Returns this machine's cluster, if it has one. Fails if that cannot be asked about all its filesystems.
async fn local_cluster(connection: &Connection) -> anyhow::Result<Option<Cluster>> {
    let hosts = connection.known_seeds()?;
    if hosts.is_empty() {
        // A site file that the variable names must exist.
        if std::env::var_os(SiteConfig::PATH_VARIABLE).is_some() {
            SiteConfig::load(SiteConfig::default_path())?;
        }
        return Ok(None);
    }
    anyhow::ensure!(is_any_listening(&hosts).await, "no host of {} accepts a connection", hosts.join(","));
    let is_credential = connection.cluster_key()?.is_credential();
    anyhow::ensure!(!is_credential, "a credential may not see every filesystem: use the cluster key");
    connection.cluster_at(hosts).map(Some)
}

async fn ask_cluster(connection: &Connection, upload: &Repository) -> anyhow::Result<Option<Local>> {
    let Some(cluster) = local_cluster(connection).await? else { return Ok(None) };
    Ok(check_extents(&cluster, upload).await?)
}

async fn check_extents(cluster: &Cluster, upload: &Repository) -> Result<Option<Local>, ClientError> {
    let map = cluster.current_map().await?;
    let locator = upload.locator();
    let is_attached = |fs| map.tiers.iter().any(|tier| tier.fs == fs && tier.url == locator.root);
    let is_source = |fs: forebay_types::FsId| locator.repository == format!("{}-{}", map.cluster, fs.0);
    let others =
        map.filesystems.iter().filter(|fs| is_attached(fs.id) && !is_source(fs.id) && fs.name == fs.given_name());
    let (mut unclaimed, names): (BTreeSet<u32>, Vec<String>) = others.map(|fs| (fs.id.0, fs.name.clone())).unzip();
    let Some(name) = names.first() else { return Ok(None) };
    let fs = Filesystem::mount(cluster, name, "forebay-snapshot").await?;
    let digests = fs.checker().evicted_objects().await;
    fs.abandon().await;
    let digests = digests?;

    let mut used: BTreeSet<String> = upload.objects().await?.into_keys().collect();
    used.retain(|object| digests.binary_search(&key::digest(object)).is_ok());
    let is_used = !used.is_empty() && !used.is_disjoint(&needed_objects(upload).await?);
    let (cluster, mut claimed_digests) = (map.cluster.to_string(), BTreeSet::new());
    for number in upload.complete().await? {
        if number == locator.number || used.is_empty() {
            continue;
        }
        let other = upload.with_number(number);
        let needed = needed_objects(&other).await?;
        used = &used - &needed;
        for claim in other.claims().await? {
            if claim.cluster == cluster && unclaimed.remove(&claim.fs) {
                claimed_digests.extend(needed.iter().map(|object| key::digest(object)));
            }
        }
    }
    // Equal packs of two uploads have one digest. A filesystem with a claim uses the pack of the upload that it claims.
    if unclaimed.is_empty() {
        used.retain(|object| !claimed_digests.contains(&key::digest(object)));
    }
    Ok(Some(Local { cluster, is_used, users: (!used.is_empty()).then_some(names) }))
}

/// Fails if a filesystem needs the upload. Otherwise removes the outdated claims.
pub async fn need_none(connection: &Connection, upload: &Repository) -> anyhow::Result<()> {
    let local = ask_cluster(connection, upload)
        .await
        .context("the upload is not deleted, because a downloaded filesystem may need it (--force skips this check)")?;
    let mut users = Vec::new();
    let claims = upload.claims().await.map_err(ClientError::Tier)?;
    for claim in &claims {
        if !local.as_ref().is_some_and(|local| local.cluster == claim.cluster && claim.is_complete && !local.is_used) {
            users.push(format!("filesystem '{}' of cluster '{}'", claim.filesystem, claim.cluster_name));
        }
    }
    if let Some(names) = local.and_then(|local| local.users).filter(|_| users.is_empty()) {
        users.push(format!("one of the filesystems '{}'", names.join("', '")));
    }
    if !users.is_empty() {
        return Err(UsageError::UploadInUse { users: printable(&users.join(" and ")) }.into());
    }
    if !claims.is_empty() {
        upload.remove_claims().await.map_err(ClientError::Tier)?;
    }
    Ok(())
}
