//! What all requests share, and the work in the background.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use forebay_client::{ClientOptions, Cluster};
use forebay_net::Role;
use forebay_wire::activity::{REPORT_INTERVAL_MS, ROWS_PER_MESSAGE};
use forebay_wire::level::Level;

use crate::catalog::{Catalog, FETCH_EVERY};
use crate::mounts::Mounts;
use crate::settings::Settings;
use crate::usage::Usage;
use crate::users::Users;

/// Interval between searches for abandoned uploads.
const SWEEP_EVERY: Duration = Duration::from_secs(6 * 3600);

pub struct Gateway {
    pub cluster: Cluster,
    pub catalog: Catalog,
    pub mounts: Mounts,
    pub users: Users,
    pub usage: Usage,
    /// The filesystem and the directory in which users create buckets.
    pub new_buckets: Option<(String, String)>,
    pub umask: u16,
}

impl Gateway {
    /// Fetches the buckets and keys, and starts the background tasks.
    pub async fn start(settings: &Settings) -> anyhow::Result<Arc<Self>> {
        let client = format!("s3@{}", nix::unistd::gethostname()?.to_string_lossy());
        // Small enough that a few filesystems fit into 512 MiB.
        let options = ClientOptions { dirty_limit_bytes: 96 << 20, most_leases: 1 << 15, ..ClientOptions::default() };
        let cluster = Cluster::new(settings.hosts.clone(), settings.key.clone(), Role::Client, &client, options);
        cluster.require_level(Level::SERVING, "the S3 gateway").await?;
        let gateway = Arc::new(Self {
            catalog: Catalog::load(cluster.clone()).await.context("cannot fetch the buckets and keys")?,
            mounts: Mounts::new(cluster.clone(), client.clone()),
            cluster,
            users: Users::default(),
            usage: Usage::new(getrandom::u64().map_err(|error| anyhow::anyhow!("no random numbers: {error}"))?),
            new_buckets: settings.new_buckets.clone(),
            umask: settings.umask,
        });
        if let Some((fs, dir)) = &gateway.new_buckets {
            let found = crate::bucket::directory::check_place(&gateway).await.map_err(s3s::S3Error::from);
            let reason = found.err().map(|error| error.message().unwrap_or_default().to_owned());
            anyhow::ensure!(reason.is_none(), "the place of new buckets, {fs}/{dir}: {}", reason.unwrap_or_default());
        }
        tokio::spawn(gateway.clone().follow_catalog());
        tokio::spawn(gateway.clone().report_usage(client));
        tokio::spawn(gateway.clone().sweep_uploads());
        Ok(gateway)
    }

    async fn follow_catalog(self: Arc<Self>) {
        loop {
            // The cluster group does not announce changes.
            tokio::time::sleep(FETCH_EVERY).await;
            self.catalog.refresh().await;
            let Ok(catalog) = self.catalog.get() else { continue };
            let has_new_buckets = |name: &str| self.new_buckets.as_ref().is_some_and(|(fs, _)| fs == name);
            let is_needed = |name: &str| has_new_buckets(name) || catalog.buckets.iter().any(|it| it.fs == name);
            self.mounts.close_unused(is_needed).await;
        }
    }

    async fn report_usage(self: Arc<Self>, node: String) {
        let mut since = Instant::now();
        loop {
            // The hosts compute rates from periodic reports, as they do for mounts.
            tokio::time::sleep(Duration::from_millis(REPORT_INTERVAL_MS)).await;
            let recent_ms = std::mem::replace(&mut since, Instant::now()).elapsed().as_millis() as u64;
            for rows in self.usage.changes(&node, recent_ms).chunks(ROWS_PER_MESSAGE) {
                self.cluster.report_activity(rows.to_vec(), Vec::new(), Vec::new()).await;
            }
        }
    }

    async fn sweep_uploads(self: Arc<Self>) {
        loop {
            crate::multipart::sweep::run(&self).await;
            // An upload becomes idle without any event.
            tokio::time::sleep(SWEEP_EVERY).await;
        }
    }
}
