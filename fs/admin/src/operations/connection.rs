//! Finds the cluster's hosts and key, and connects to it.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use forebay_client::{ClientOptions, Cluster, Filesystem};
use forebay_control::client::StagerClient;
use forebay_control::stager::{DEFAULT_SOCKET, Refusal, StagerReply, StagerRequest};
use forebay_net::{ClusterKey, KeyError, Role};
use forebay_site_config::SiteConfig;

use super::{Frontend, Operation, Refused, Sessions, UsageError, values};
use crate::events::{self, Category, Severity};

/// How long a command retries a request before it fails.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long an operation waits for its event to be recorded.
const EVENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Where the cluster is, and its key. What is not given is read from the site's configuration.
#[derive(clap::Args, Clone, Debug)]
pub struct ConnectionFlags {
    /// Comma-separated addresses of storage hosts; one that responds is enough [env: FOREBAY_HOSTS].
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST[:PORT],...", value_parser = values::host)]
    pub hosts: Vec<String>,
    /// File with the cluster's key or a credential [env: FOREBAY_KEY].
    #[arg(long, global = true, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Path of site.toml [env: FOREBAY_SITE] [default: /etc/forebay/site.toml].
    #[arg(long, global = true, value_name = "FILE")]
    pub site: Option<PathBuf>,
}

/// One command's or request's way to the cluster, and to its caller.
pub struct Connection {
    /// Where the cluster is.
    pub flags: ConnectionFlags,
    /// What started the command or the request.
    pub frontend: Box<dyn Frontend>,
    /// The sessions that were opened through this connection.
    pub sessions: Sessions,
    /// The last cluster handle. It already knows the leader and is connected, so an event takes one round trip.
    last: Mutex<Option<Cluster>>,
}

impl Connection {
    /// Creates a connection. Nothing is read or contacted yet.
    pub fn new(flags: ConnectionFlags, frontend: impl Frontend + 'static) -> Self {
        Self { flags, frontend: Box::new(frontend), sessions: Sessions::default(), last: Mutex::default() }
    }

    /// Runs an operation, and records its event.
    pub async fn perform<O: Operation>(&self, operation: &O) -> anyhow::Result<O::Reply> {
        let reply = operation.run(self).await?;
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let (Some(category), Some(cluster)) = (operation.event(), last) {
            self.record(&cluster, category, &format!("ran forebay {}", self.frontend.command())).await;
        }
        Ok(reply)
    }

    /// Records a change that has been made. A failure is only a warning, because the change stands.
    pub async fn record(&self, cluster: &Cluster, category: Category, text: &str) {
        let actor = self.actor();
        let recorded = events::record(cluster, &actor, category, Severity::Info, text);
        let reason = match tokio::time::timeout(EVENT_TIMEOUT, recorded).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the cluster does not answer".to_owned(),
        };
        tracing::warn!("the change was made, but may be missing from the event log: {reason}; see 'forebay status'");
    }

    /// Returns the name that events show: `user@node`, after the API token that this process acts for.
    fn actor(&self) -> String {
        let uid = nix::unistd::getuid();
        let user = nix::unistd::User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name);
        let token = self.frontend.acts_for().map(|name| name + " via ").unwrap_or_default();
        format!("{token}{user}@{}", nix::unistd::gethostname().unwrap_or_default().to_string_lossy())
    }

    /// Loads the site configuration. Returns `None` if no file was given and the default one does not exist.
    pub fn site(&self) -> anyhow::Result<Option<SiteConfig>> {
        let path = self.flags.site.clone().unwrap_or_else(SiteConfig::default_path);
        if self.flags.site.is_none() && !path.exists() {
            return Ok(None);
        }
        Ok(Some(SiteConfig::load(&path)?))
    }

    /// Returns a client of the stager, which needs no cluster key.
    pub fn stager(&self) -> anyhow::Result<StagerClient> {
        let stager = self.site()?.map_or_else(|| StagerClient::new(DEFAULT_SOCKET), |site| site.stager_client());
        Ok(stager.acting_as(self.frontend.user()))
    }

    /// Whether the caller has no key and names none, at a site whose stager can answer instead.
    pub fn is_users(&self) -> anyhow::Result<bool> {
        let lacks_key =
            || self.cluster_key().is_err_and(|error| matches!(error.downcast_ref(), Some(KeyError::Io { .. })));
        Ok((self.frontend.user().is_some() || (!self.is_key_named() && lacks_key())) && self.site()?.is_some())
    }

    /// Whether the stager answers for this caller about the filesystem `fs`.
    pub fn is_users_of(&self, fs: &str) -> anyhow::Result<bool> {
        Ok(self.is_users()? && self.site()?.is_some_and(|site| site.storage.filesystem == fs))
    }

    /// Asks the stager, and turns a refusal into an error.
    pub fn ask_stager(&self, request: StagerRequest) -> anyhow::Result<StagerReply> {
        match self.stager()?.call(request)? {
            StagerReply::Refused(it) => {
                Err(Refused(Refusal { text: format!("{} ({})", it.text, it.code), ..it }).into())
            }
            reply => Ok(reply),
        }
    }

    /// Asks the stager about the filesystem `fs` on behalf of a caller who has no cluster key. Returns `None` if the
    /// caller has the key or names one, or if `fs` is not the stager's filesystem.
    pub fn ask_without_key(&self, fs: &str, request: StagerRequest) -> anyhow::Result<Option<StagerReply>> {
        self.is_users_of(fs)?.then(|| self.ask_stager(request)).transpose()
    }

    /// Returns the site's access rules. An unusable site file has none.
    pub fn tier_access(&self) -> forebay_site_config::TierAccess {
        self.site().ok().flatten().map(|site| site.tier_access()).unwrap_or_default()
    }

    /// Whether the caller has named a key, by flag or variable.
    pub fn is_key_named(&self) -> bool {
        self.flags.key.is_some() || std::env::var_os("FOREBAY_KEY").is_some()
    }

    /// Returns the path of the cluster key.
    pub fn key_file(&self) -> anyhow::Result<PathBuf> {
        if self.frontend.user().is_some() {
            let text = "a user's token reaches only the stager's filesystem".to_owned();
            return Err(Refused(Refusal { exit_code: 2, code: "E-ACCESS-DENIED".into(), text }).into());
        }
        let given = self.flags.key.clone().or_else(|| std::env::var_os("FOREBAY_KEY").map(PathBuf::from));
        Ok(match given {
            Some(path) => path,
            None => self.site()?.map_or_else(|| "/etc/forebay/cluster.key".into(), |site| site.storage.key_file),
        })
    }

    /// Loads the cluster key. It follows its file, because some commands run for longer than a rotation takes.
    pub fn cluster_key(&self) -> anyhow::Result<ClusterKey> {
        Ok(ClusterKey::watch(&self.key_file()?)?)
    }

    /// Returns the configured hosts, for a command that can do without any.
    pub fn known_seeds(&self) -> anyhow::Result<Vec<String>> {
        match self.seeds() {
            Err(error) if matches!(error.downcast_ref(), Some(UsageError::NoHosts { .. })) => Ok(Vec::new()),
            seeds => seeds,
        }
    }

    fn seeds(&self) -> anyhow::Result<Vec<String>> {
        if !self.flags.hosts.is_empty() {
            return Ok(self.flags.hosts.clone());
        }
        if let Ok(list) = std::env::var("FOREBAY_HOSTS") {
            let hosts: Result<Vec<String>, String> = list.split(',').map(values::host).collect();
            return Ok(hosts.map_err(|reason| UsageError::HostsVariable { reason })?);
        }
        match self.site()? {
            Some(site) => Ok(site.storage.hosts.iter().map(ToString::to_string).collect()),
            None => Err(UsageError::NoHosts { site_file: SiteConfig::DEFAULT_PATH.into() }.into()),
        }
    }

    /// Creates a client handle for the cluster.
    pub fn cluster(&self) -> anyhow::Result<Cluster> {
        self.cluster_at(self.seeds()?)
    }

    /// Creates a client handle for the cluster of the hosts at `seeds`.
    pub fn cluster_at(&self, seeds: Vec<String>) -> anyhow::Result<Cluster> {
        let options = ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() };
        let cluster = Cluster::new(seeds, self.cluster_key()?, Role::Client, &self.actor(), options);
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(cluster.clone());
        Ok(cluster)
    }

    /// Opens a filesystem with a new session.
    pub async fn filesystem(&self, name: &str) -> anyhow::Result<Filesystem> {
        let cluster = self.cluster()?;
        let fs = self.sessions.open(Filesystem::mount(&cluster, name, &client_name())).await;
        fs.with_context(|| format!("filesystem '{name}'"))
    }

    /// Runs `work` in a new session, and ends that also after an error. Until a session expires, it would make a
    /// deletion or restore fail.
    pub async fn with_filesystem<T>(
        &self,
        name: &str,
        work: impl AsyncFnOnce(&Filesystem) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let fs = self.filesystem(name).await?;
        let result = work(&fs).await;
        self.sessions.end(&fs).await;
        result
    }
}

/// The client name that this program shows in session lists.
pub fn client_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("forebay@{}", host.trim())
}
