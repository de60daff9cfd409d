//! A host's open cold tiers. They follow changes of their settings, and abort the uploads that a crash left behind.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use forebay_client::{ClientError, Cluster};
use forebay_object::Tier;
use forebay_tier::secrets;
use forebay_types::{Epoch, TierId};
use forebay_wire::access::site_tier;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::store::{StoreReport, StoreRequest, StoreSettings};
use forebay_wire::tier::TierError;

use super::{Mover, error, lock, tier_check};

/// Interval between checks for new settings, which a running transfer does not ask for.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// Interval between attempts to abort abandoned uploads.
const ABORT_EVERY: Duration = Duration::from_secs(10);
/// How long requests with a tier's previous settings may still end.
const NEW_FOR: Duration = Duration::from_secs(3);

/// A tier, with the settings of a map epoch.
#[derive(Clone)]
struct Open {
    epoch: Epoch,
    url: String,
    tier: Tier,
    settings: StoreSettings,
    /// When they replaced others.
    changed: Option<Instant>,
}

/// The tiers that this host has used.
pub(crate) struct Tiers {
    cluster: Cluster,
    open: Mutex<HashMap<TierId, Open>>,
    /// Held while settings are fetched, so that concurrent callers send one request.
    opening: tokio::sync::Mutex<()>,
    /// Holds a directory of upload records for each tier.
    uploads: OnceLock<PathBuf>,
}

impl Tiers {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, open: Mutex::default(), opening: tokio::sync::Mutex::default(), uploads: OnceLock::new() }
    }

    /// Returns a tier. Its settings are fetched again whenever the map has changed.
    pub async fn get(&self, id: TierId) -> Result<Tier, TierError> {
        let explain = |error: ClientError| error::filesystem(&id.to_string(), error);
        let current =
            |epoch| lock(&self.open).get(&id).filter(|open| open.epoch >= epoch).map(|open| open.tier.clone());
        let mut map = self.cluster.map().await.map_err(explain)?;
        if let Some(tier) = current(map.epoch) {
            return Ok(tier);
        }
        let _opening = self.opening.lock().await;
        if let Some(tier) = current(map.epoch) {
            return Ok(tier);
        }
        if !map.tiers.iter().any(|tier| tier.id == site_tier(id)) {
            map = self.cluster.current_map().await.map_err(explain)?;
        }
        let url =
            map.tiers.iter().find(|tier| tier.id == site_tier(id)).ok_or(TierError::NoTier { tier: id })?.url.clone();
        let settings = self.settings(id).await?;
        let known = lock(&self.open).get(&id).filter(|open| open.url == url).cloned();
        let changed = known.as_ref().and_then(|open| (open.settings != settings).then(Instant::now).or(open.changed));
        let tier = match known {
            Some(Open { tier, .. }) => tier.reconfigure(&settings).map(|()| tier)?,
            None => Tier::open_with(&url, &settings, self.uploads_of(id))?,
        };
        lock(&self.open).insert(id, Open { epoch: map.epoch, url, tier: tier.clone(), settings, changed });
        Ok(tier)
    }

    fn uploads_of(&self, id: TierId) -> Option<PathBuf> {
        self.uploads.get().map(|directory| directory.join(id.0.to_string()))
    }

    /// Whether an open tier has switched to other settings just now.
    pub fn has_new_settings(&self, id: TierId) -> bool {
        lock(&self.open).get(&id).and_then(|open| open.changed).is_some_and(|at| at.elapsed() < NEW_FOR)
    }

    pub async fn settings(&self, id: TierId) -> Result<StoreSettings, TierError> {
        let explain = |error: ClientError| error::filesystem(&id.to_string(), error);
        match self.cluster.ask(&ClusterRequest::StoreSettings { tier: id }).await {
            Ok(ClusterReply::StoreSettings(settings)) => self.unwrap_secrets(id, *settings).await.map_err(explain),
            Ok(_) => Err(explain(ClientError::UnexpectedReply { what: "StoreSettings" })),
            Err(error) => Err(explain(error)),
        }
    }

    async fn unwrap_secrets(&self, id: TierId, mut settings: StoreSettings) -> Result<StoreSettings, ClientError> {
        let all = secrets::of_settings(&mut settings);
        if all.iter().any(|secret| secrets::is_wrapped(secret)) {
            let map = self.cluster.current_map().await?;
            let entry = map.tiers.iter().find(|tier| tier.id == site_tier(id)).ok_or(TierError::NoTier { tier: id })?;
            let keys = self.cluster.data_keys(entry.fs).await?;
            let reason = || format!("the secrets of tier '{}' are damaged: run 'forebay fs tier update'", entry.name);
            let unwrapped = all.into_iter().try_for_each(|secret| secrets::unwrap(&keys[0], secret));
            unwrapped.ok_or_else(|| TierError::Invalid { reason: reason() })?;
        }
        Ok(settings)
    }

    /// Returns those of the attached tiers and of the users' tiers `of_users` for which `wanted` holds. It skips one that
    /// cannot be opened now.
    async fn attached(&self, of_users: impl Iterator<Item = TierId>, wanted: impl Fn(TierId) -> bool) -> Vec<Tier> {
        let (mut tiers, map) = (Vec::new(), self.cluster.known_map());
        let mut ids: Vec<TierId> = map.iter().flat_map(|map| &map.tiers).map(|tier| tier.id).collect();
        let of_users: Vec<TierId> =
            of_users.filter(|id| site_tier(*id) != *id && ids.contains(&site_tier(*id))).collect();
        ids.extend(of_users);
        for id in ids {
            if wanted(id) {
                tiers.extend(self.get(id).await.ok());
            }
        }
        tiers
    }

    async fn follow_settings(&self) {
        loop {
            tokio::time::sleep(FOLLOW_EVERY).await;
            let open: Vec<TierId> = lock(&self.open).keys().copied().collect();
            self.attached(open.iter().copied(), |id| open.contains(&id)).await;
        }
    }

    async fn abort_abandoned_uploads(&self) {
        loop {
            let entries =
                self.uploads.get().and_then(|directory| std::fs::read_dir(directory).ok()).into_iter().flatten();
            let used: Vec<TierId> =
                entries.filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok().map(TierId)).collect();
            for tier in self.attached(used.iter().copied(), |id| used.contains(&id)).await {
                tier.abort_abandoned_uploads().await;
            }
            tokio::time::sleep(ABORT_EVERY).await;
        }
    }
}

impl Mover {
    pub(crate) async fn try_store(&self, request: StoreRequest) -> Result<StoreReport, TierError> {
        let tiers = &self.stores.tiers;
        match request {
            StoreRequest::Try { url, tier: None, options, write } => {
                if write {
                    Tier::create_directory(&url).await?;
                }
                Tier::try_out(&url, &StoreSettings::default().with(options), write).await
            }
            // The directory of an attached tier is not created again: its filesystem may only be unmounted.
            StoreRequest::Try { url, tier: Some(id), options, write } => {
                tier_check::try_attached(&self.stores, id, url, options, write).await
            }
            StoreRequest::Reload { tier } => {
                self.stores.refresh_map().await?;
                tiers.get(tier).await.map(|_| StoreReport::default())
            }
        }
    }

    /// Returns the damage to evicted data that a read has met since the last call.
    pub fn take_damage(&self) -> Option<String> {
        lock(&self.stores.damage).take()
    }

    /// Starts the background work on tiers. The host records its multipart uploads in the directory `uploads`.
    pub fn watch_tiers(&self, uploads: PathBuf) {
        let stores = self.stores.clone();
        if stores.tiers.uploads.set(uploads).is_ok() {
            lock(&self.running).spawn(async move {
                tokio::join!(stores.tiers.follow_settings(), stores.tiers.abort_abandoned_uploads());
            });
        }
    }
}
