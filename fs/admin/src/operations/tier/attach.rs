//! Attaches a tier, changes its settings, and tries it.

use anyhow::{Context, bail};
use clap::Args;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_mover::LISTABLE_PREFIX;
use forebay_types::{Cred, TierId};
use forebay_wire::cluster::{AdminRequest, ClusterReply};
use forebay_wire::map::{ClusterMap, TierEntry};
use forebay_wire::meta::XattrWhen;
use forebay_wire::store::{StoreOption, StoreReport, StoreRequest, StoreSettings};
use forebay_wire::tier::{IdentityStep, TierError};

use super::{StoreFlags, trial};
use crate::events::Category;
use crate::operations::{Connection, Operation, UsageError, invalid};
use crate::replies::tiers::TriedTier;

/// Attach an object store, or a directory that every storage host sees at the same path.
#[derive(Args)]
pub struct Attach {
    /// The filesystem.
    pub fs: String,
    /// A name for the tier.
    pub name: String,
    /// Its root: s3://bucket/prefix, az://container/prefix, gs://bucket/prefix or file:///absolute/directory.
    pub url: String,
    #[command(flatten)]
    store: Box<StoreFlags>,
    /// Take the id of a detached tier, which 'forebay fs tier usage' shows [default: the id that this URL had].
    #[arg(long)]
    pub id: Option<u32>,
}

impl Operation for Attach {
    type Reply = TriedTier;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (Self { fs, name, url, .. }, flags) = (self, &*self.store);
        let (id, create) = (self.id.map(TierId), self.id.is_none());
        let tier = NewTier { fs: fs.clone(), name: name.clone(), url: url.clone(), id, create };
        let cluster = connection.cluster()?;
        let (tier, report) = add(&cluster, tier, flags).await?;
        let unset = || {
            format!("the tier is attached, but its group's policy is not set: run 'forebay fs tier policy set {fs}'")
        };
        record_listable(connection, fs, tier, &report).await?;
        let is_read_only = report.features.iter().any(|feature| feature.name == "write" && feature.problem.is_some());
        // A directory that the hosts may not write to needs no identity.
        if !flags.no_check
            && !is_read_only
            && let Err(error) = identify(&cluster, tier, url, IdentityStep::Write).await
            && !matches!(error.downcast_ref(), Some(ClientError::Tier(TierError::Forbidden { .. })))
        {
            if error.downcast_ref::<NotShared>().is_some()
                && matches!(error.downcast_ref(), Some(ClientError::Tier(TierError::Rejected { .. })))
            {
                cluster.administer(AdminRequest::DetachTier { fs: fs.clone(), name: name.clone() }).await?;
                return Err(error.context(format!("tier '{name}' is not attached")));
            }
            forebay_program::message!("forebay: warning: {}", forebay_program::console::with_causes(error.as_ref()));
        }
        super::policy::set_default(connection, &cluster, fs).await.with_context(unset)?;
        Ok(TriedTier { warning: Some(connection.tier_access().notice(url)), ..trial::reply(tier, name, url, &report) })
    }
}

/// A tier to attach.
pub(crate) struct NewTier {
    pub fs: String,
    pub name: String,
    pub url: String,
    pub id: Option<TierId>,
    /// Whether to create a missing directory. Not for a tier that must already hold data.
    pub create: bool,
}

/// Tries a store and attaches it. Returns the tier's id and the result of the trial.
pub(crate) async fn add(cluster: &Cluster, tier: NewTier, flags: &StoreFlags) -> anyhow::Result<(TierId, StoreReport)> {
    let NewTier { fs, name, url, id, create } = tier;
    crate::operations::access::need_cluster_key(cluster, "attaching a cold tier")?;
    forebay_cluster::check_name("tier", &name)?;
    let mut options = flags.options(&url, true)?;
    if url.starts_with("file:") && !options.is_empty() {
        forebay_program::message!("forebay: warning: a directory tier has no use for the settings of an object store");
        options.clear();
    }
    let settings = Box::new(StoreSettings::default().with(options.clone()));
    forebay_object::remote::check_settings(&url, &settings).map_err(ClientError::Tier)?;
    let map = cluster.current_map().await?;
    // The cluster refuses an unknown filesystem and a name that is taken, whatever the store is like.
    let is_free = map.filesystem(&fs).is_some() && find(&map, &fs, &name).is_err();
    let request = AdminRequest::AttachStore { fs, name: name.clone(), url: url.clone(), id, settings };
    let mut report = StoreReport::default();
    if is_free && !flags.no_check {
        let is_directory = url.starts_with("file:");
        let need = if is_directory { "every storage host must have the directory's filesystem mounted; " } else { "" };
        let refused = || format!("tier '{name}' is not attached ({need}--no-check skips this trial)");
        if create && is_directory {
            trial::create_directory(cluster, &url).await.with_context(refused)?;
        }
        report = trial::run(cluster, &url, None, &options).await.with_context(refused)?;
    }
    let ClusterReply::Tier { tier, .. } = cluster.administer(request).await? else {
        bail!("unexpected reply from the cluster to AttachStore");
    };
    Ok((tier, report))
}

/// Has one host write the tier's identity, and checks that every host finds it.
async fn identify(cluster: &Cluster, tier: TierId, url: &str, step: IdentityStep) -> anyhow::Result<StoreReport> {
    trial::write_identity(cluster, tier, step).await?;
    trial::run(cluster, url, Some(tier), &[]).await.context(NotShared)
}

#[derive(Debug, thiserror::Error)]
#[error("not every host finds what the first one has written")]
struct NotShared;

/// Records whether a trial could list the tier, so that a later refusal raises an alert.
async fn record_listable(connection: &Connection, fs: &str, tier: TierId, report: &StoreReport) -> anyhow::Result<()> {
    let lists = report.features.iter().any(|feature| feature.name == "list" && feature.problem.is_none());
    let (name, value) = (format!("{LISTABLE_PREFIX}{}", tier.0), if lists { b"1" } else { b"0" });
    let record = async |fs: &Filesystem| {
        Ok(fs.setxattr(&Cred::ROOT, fs.root(), name.as_bytes(), value, XattrWhen::Always).await?)
    };
    connection.with_filesystem(fs, record).await
}

/// Change the credentials, endpoints or other settings of an object store, while jobs run.
#[derive(Args)]
pub struct Update {
    /// The filesystem.
    pub fs: String,
    /// The tier's name.
    pub name: String,
    #[command(flatten)]
    store: Box<StoreFlags>,
}

impl Operation for Update {
    type Reply = TriedTier;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, Self { fs, name, store: flags }) = (&connection.cluster()?, self);
        let tier = find(&*cluster.current_map().await?, fs, name)?;
        let options = flags.options(&tier.url, false)?;
        if tier.url.starts_with("file:") {
            return Err(invalid(format!("tier '{name}' is a directory, which has no settings")));
        }
        if options.is_empty() {
            return Err(invalid("nothing to change: give --credentials, --endpoint or another setting".to_owned()));
        }
        let tried = match flags.no_check {
            true => check_offline(&tier, &options).map(|()| StoreReport::default()),
            false => try_update(cluster, &tier, &options).await,
        };
        let report = tried.with_context(|| format!("tier '{name}' is unchanged"))?;
        cluster.administer(AdminRequest::UpdateTier { fs: fs.to_owned(), name: name.to_owned(), options }).await?;
        record_listable(connection, fs, tier.id, &report).await?;
        for (host, reloaded) in trial::ask_hosts(cluster, |_| StoreRequest::Reload { tier: tier.id }).await? {
            if let Err(error) = reloaded {
                let error = forebay_program::console::with_causes(&error);
                forebay_program::message!("forebay: warning: host {host} may still use the old settings: {error}");
            }
        }
        Ok(trial::reply(tier.id, name, &tier.url, &report))
    }
}

/// Checks what can be checked of new settings without the stored ones, which only hosts can read.
fn check_offline(tier: &TierEntry, options: &[StoreOption]) -> anyhow::Result<()> {
    let account = if tier.url.starts_with("az:") { "account" } else { "" };
    let settings = StoreSettings { account: account.to_owned(), ..StoreSettings::default() }.with(options.to_vec());
    Ok(forebay_object::remote::check_settings(&tier.url, &settings).map_err(ClientError::Tier)?)
}

/// Tries new settings, and refuses them if running jobs could no longer do what they can do now.
async fn try_update(cluster: &Cluster, tier: &TierEntry, options: &[StoreOption]) -> anyhow::Result<StoreReport> {
    let report = trial::run(cluster, &tier.url, Some(tier.id), options).await?;
    let needed = report.features.iter().filter(|feature| matches!(feature.name.as_str(), "list" | "read" | "write"));
    let missing: Vec<_> = needed.filter_map(|feature| Some((&feature.name, feature.problem.as_ref()?))).collect();
    if missing.is_empty() {
        return Ok(report);
    }
    // The present settings may not work at all, for example because their key has expired.
    let before = trial::run(cluster, &tier.url, Some(tier.id), &[]).await.unwrap_or_default();
    for (name, problem) in missing {
        if before.features.iter().any(|feature| feature.name == *name && feature.problem.is_none()) {
            let reason = format!("the new settings cannot {name}: {problem}; if that is intended, add --no-check");
            return Err(ClientError::Tier(TierError::Rejected { url: tier.url.clone(), reason }).into());
        }
    }
    Ok(report)
}

/// Try a tier from every storage host, and show what its store supports.
#[derive(Args)]
pub struct Check {
    /// The filesystem.
    pub fs: String,
    /// The tier's name.
    pub name: String,
}

impl Operation for Check {
    type Reply = TriedTier;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let tier = find(&*cluster.current_map().await?, &self.fs, &self.name)?;
        let report = trial::run(&cluster, &tier.url, Some(tier.id), &[]).await?;
        record_listable(connection, &self.fs, tier.id, &report).await?;
        Ok(trial::reply(tier.id, &tier.name, &tier.url, &report))
    }
}

/// Declare that a tier's URL leads to the right place, although the object that identifies the tier is not there.
#[derive(Args)]
pub struct Adopt {
    /// Also if none of the tier's evicted data is there.
    #[arg(long)]
    pub force: bool,
    /// The filesystem.
    pub fs: String,
    /// The tier's name.
    pub name: String,
}

impl Operation for Adopt {
    type Reply = TriedTier;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, Self { fs, name, force }) = (connection.cluster()?, self);
        let tier = find(&*cluster.current_map().await?, fs, name)?;
        let step = if *force { IdentityStep::Adopt } else { IdentityStep::Write };
        let report = identify(&cluster, tier.id, &tier.url, step).await?;
        let text = format!("adopted {} as tier '{name}' of filesystem '{fs}'", tier.url);
        connection.record(&cluster, Category::Tier, &text).await;
        Ok(trial::reply(tier.id, name, &tier.url, &report))
    }
}

fn find(map: &ClusterMap, fs: &str, name: &str) -> Result<TierEntry, UsageError> {
    let Some(entry) = map.filesystem(fs) else {
        let have: Vec<&str> = map.filesystems.iter().map(|fs| fs.name.as_str()).collect();
        return Err(UsageError::UnknownFilesystem { fs: fs.to_owned(), have: have.join(", ") });
    };
    let tiers = || map.tiers.iter().filter(|tier| tier.fs == entry.id);
    tiers().find(|tier| tier.name == name).cloned().ok_or_else(|| match tiers().next() {
        None => UsageError::NoTier { fs: fs.to_owned() },
        Some(_) => {
            let have = tiers().map(|tier| tier.name.as_str()).collect::<Vec<_>>().join(", ");
            UsageError::UnknownTier { fs: fs.to_owned(), tier: name.to_owned(), have }
        }
    })
}
