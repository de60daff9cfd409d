//! `forebay fs keys` and `forebay snapshot rewrap`: what still needs an earlier master key, and how to end that.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use forebay_admin::operations::Connection;
use forebay_admin::operations::tier::StoreFlags;
use forebay_client::ClientError;
use forebay_mover::Stores;
use forebay_mover::uploads::Repository;
use forebay_server::master_key::MasterKey;
use forebay_tier::upload::Locator;
use forebay_types::FsId;
use forebay_wire::access::WrappedKey;
use forebay_wire::cluster::ClusterError;
use forebay_wire::map::{HostState, TierEntry};
use forebay_wire::tier::TierError;
use serde::Serialize;

use super::MasterKeyFile;
use crate::output::{Output, table};

/// How long one request to a store may take, with its retries.
const STORE_WAIT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub struct Arguments {
    /// Of the uploads, show only those in tiers with this name. Use it if the tiers need different credentials.
    #[arg(long, value_name = "NAME")]
    tier: Option<String>,
    #[command(flatten)]
    master: MasterKeyFile,
    #[command(flatten)]
    store: Box<StoreFlags>,
}

#[derive(PartialEq, Serialize)]
struct Need {
    filesystem: String,
    /// An upload, or a tier whose uploads cannot be read.
    locator: Option<String>,
    /// Which key of the file, counted from 1.
    key: Option<usize>,
    /// Which version of that key, if it is in a key service.
    version: Option<u32>,
    problem: Option<String>,
}

async fn on_store<T>(request: impl Future<Output = Result<T, TierError>>) -> anyhow::Result<T> {
    let reply = tokio::time::timeout(STORE_WAIT, request).await.ok();
    Ok(reply.with_context(|| format!("the store has not replied within {} s", STORE_WAIT.as_secs()))??)
}

async fn keys_of_uploads(
    stores: &Arc<Stores>,
    tier: &TierEntry,
    locator: Locator,
    store: &StoreFlags,
) -> anyhow::Result<Vec<(String, Result<WrappedKey, String>)>> {
    let store = store.open_attached(tier)?;
    // A bare mount point has no uploads either.
    on_store(forebay_mover::check_tier_identity(stores, tier.id, &store)).await?;
    let (repository, mut all) = (Repository::new(store, locator), Vec::new());
    // In this order, an upload that ends meanwhile is in one of the lists.
    let unfinished = on_store(repository.unfinished()).await?;
    for number in on_store(repository.complete()).await?.difference(&unfinished) {
        let upload = repository.with_number(*number);
        all.extend(on_store(upload.manifest()).await?.key.map(|key| (upload.locator().to_string(), Ok(key))));
    }
    // It may be about to store a wrapping that it has fetched earlier.
    let problem = "unknown until it is finished: wait for that, upload it again, or run 'forebay snapshot delete'";
    all.extend(
        unfinished.iter().map(|number| (repository.locator().with_number(*number).to_string(), Err(problem.into()))),
    );
    Ok(all)
}

pub async fn show(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    connection.cluster_key()?.need_cluster_key(&connection.key_file()?)?;
    let (cluster, master, mut needs) = (connection.cluster()?, MasterKey(arguments.master.master_key), Vec::new());
    let (map, policy) = (cluster.current_map().await?, cluster.access_policy().await?);
    let is_wanted = |tier: &TierEntry| arguments.tier.as_ref().is_none_or(|name| *name == tier.name);
    if let Some(name) = arguments.tier.as_ref().filter(|_| !map.tiers.iter().any(is_wanted)) {
        return Err(ClientError::Cluster(ClusterError::NotFound { what: "tier".into(), name: name.clone() }).into());
    }
    let stores = Arc::new(Stores::new(cluster.clone(), "forebay@keys".into()));
    for fs in policy.filesystems.iter().filter(|fs| !fs.keys.is_empty()) {
        let mut keys: Vec<_> = fs.keys.iter().map(|key| (None, Ok(key.clone()))).collect();
        for tier in map.tiers.iter().filter(|tier| tier.fs == fs.id && is_wanted(tier)) {
            let first = Locator::new(&tier.url, map.cluster, fs.id, FsId::FIRST_SNAPSHOT);
            match keys_of_uploads(&stores, tier, first, &arguments.store).await {
                Ok(found) => keys.extend(found.into_iter().map(|(locator, key)| (Some(locator), key))),
                Err(error) => keys.push((Some(tier.url.clone()), Err(format!("its uploads are unknown: {error:#}")))),
            }
        }
        for (locator, key) in keys {
            let version =
                key.as_ref().ok().and_then(|key| key.wrapped.split(':').nth(1)?.strip_prefix('v')?.parse().ok());
            let found = async { master.find(&key?).await.map(|(number, _)| number).map_err(|it| it.to_string()) }.await;
            needs.push(Need {
                filesystem: fs.name.clone(),
                locator,
                key: found.clone().ok(),
                version,
                problem: found.err(),
            });
        }
    }
    // One key may wrap a filesystem's key twice, and two tiers may share their uploads.
    let needs = needs.iter().enumerate().filter(|(at, need)| !needs[..*at].contains(need));
    let needs: Vec<&Need> = needs.map(|(_, need)| need).collect();
    stores.close().await;
    output.print(&needs, || {
        let mut rows = vec![["FILESYSTEM", "UPLOAD", "NEEDS"].map(str::to_owned).to_vec()];
        for Need { filesystem, locator, key, version, problem } in &needs {
            let version = version.map(|version| format!(", version {version}")).unwrap_or_default();
            let key = key.map(|number| format!("key {number}{version}")).or(problem.clone()).unwrap_or_default();
            rows.push(vec![filesystem.clone(), locator.clone().unwrap_or("-".into()), key]);
        }
        if needs.is_empty() { "no filesystem is encrypted".into() } else { table(&rows) }
    });
    anyhow::ensure!(
        needs.iter().all(|need| need.problem.is_none()),
        "some needs are unknown: remove no master key yet; if tiers need different settings, check each with --tier"
    );
    // A recovery from such a host's replica would bring an earlier wrapping back.
    let down = map.hosts.iter().filter(|host| host.state == HostState::Down && !host.is_lost());
    let down: Vec<&str> = down.map(|host| host.name.as_str()).collect();
    anyhow::ensure!(
        needs.is_empty() || down.is_empty(),
        "the metadata of hosts that are down ({}) may need an earlier master key: remove none until they are up or removed",
        down.join(", ")
    );
    Ok(())
}

pub(super) async fn rewrap(repository: Repository, file: MasterKeyFile, output: &Output) -> anyhow::Result<()> {
    let manifest = repository.manifest().await.map_err(ClientError::Tier)?;
    let master = MasterKey(file.master_key);
    let key = master.unwrap(&manifest.key.context("the upload is not encrypted, so it has no key to wrap")?).await?;
    let wrapped = master.wrap(&key).await?;
    let (repository, mut locators) = (repository.with_key(Some(master.unwrap_with_first(&wrapped).await?)), Vec::new());
    for number in repository.complete().await.map_err(ClientError::Tier)? {
        let upload = repository.with_number(number);
        let done = async { upload.rewrap(&upload.manifest().await?, Some(wrapped.clone())).await }.await;
        done.map_err(ClientError::Tier).with_context(|| format!("{} still has its old wrapping", upload.locator()))?;
        locators.push(upload.locator().to_string());
    }
    output.print(&serde_json::json!({ "uploads": locators }), || {
        format!("{} uploads need only the first master key", locators.len())
    });
    Ok(())
}
